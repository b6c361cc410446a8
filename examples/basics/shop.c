/* A service in C. It sells tea to customer.lua, and announces each sale as a table.
 *
 *     make install PREFIX=$HOME/neap; export PKG_CONFIG_PATH=$HOME/neap/lib/pkgconfig
 *     cc examples/basics/shop.c $(pkg-config --cflags --libs neap) -o shop && ./shop
 *
 * Then run `neap run examples/basics/customer.lua` in another terminal. */

#include <neap.h>

#include <stdio.h>

struct shop {
  struct neap_builder *builder;
  double tea; /* The stock. */
};

/* "left": takes the name of an item, and returns a number. */
static void on_left(struct neap_member *member, int id, struct neap_value_ref *item,
  const struct neap_message *request, void *context)
{
  (void)request;
  struct shop *shop = context;
  double left = neap_value_is(item, "tea") ? shop->tea : 0;
  neap_reply_value(member, id, &(struct neap_value_ref){NEAP_TYPE_NUMBER, .number = left});
}

/* "buy": takes { item = "tea", count = 2 }, and returns { buyer = "ann", left = 1 }. */
static void on_buy(struct neap_member *member, int id, struct neap_value_ref *order,
  const struct neap_message *request, void *context)
{
  struct shop *shop = context;
  struct neap_value_ref item = neap_table_get(order, "item");
  double count = neap_table_get(order, "count").number; /* 0 for nil or a string. */
  if (!neap_value_is(&item, "tea") || !(count > 0 && count <= shop->tea)) {
    neap_reply_error(member, id, "not in stock");
    return;
  }
  shop->tea -= count;
  struct neap_builder *b = shop->builder;
  neap_put_table(b);
  neap_put_text(b, "left");
  neap_put_number(b, shop->tea);
  neap_put_text(b, "buyer");
  neap_put_text(b, request->from);
  neap_put_end(b);
  struct neap_value_ref *sale = neap_builder_finish(b);
  if (neap_send_table(member, sale, NULL) < 0 || neap_reply_value(member, id, sale) < 0)
    fprintf(stderr, "%s\n", neap_last_error());
}

/* Leaves the group after the message { closing_time = true }. */
static void on_message(struct neap_member *member, const struct neap_message *m, void *context)
{
  (void)context;
  if (neap_table_get(m->table, "closing_time").boolean) neap_leave(member);
}

int main(void)
{
  struct neap_callbacks callbacks = {.message = on_message};
  struct neap *neap = neap_new();
  struct neap_member *member =
    neap ? neap_join(neap, "market", "lan", "shop", &callbacks, NULL) : NULL;
  if (!member) {
    fprintf(stderr, "cannot join: %s\n", neap_last_error());
    neap_free(neap);
    return 1;
  }
  struct shop shop = {.builder = neap_builder_new(), .tea = 3};
  neap_serve(member, "left", on_left, &shop);
  neap_serve(member, "buy", on_buy, &shop);
  while (neap_step(neap, NEAP_NO_TIMEOUT) > 0) continue;
  neap_builder_free(shop.builder);
  return neap_free(neap) < 0;
}
