#include "values.h"

#include "harness.h"

#include <stdio.h>
#include <string.h>

enum { NAMES = 4096 };

static struct neap_builder *builder;
static void (*put_fields)(uint32_t id);
static uint32_t list_length;
static char names[NAMES][16];

static void put_text(const char *key, const char *text)
{
  neap_put_text(builder, key);
  neap_put_text(builder, text);
}

static void put_number(const char *key, double number)
{
  neap_put_text(builder, key);
  neap_put_number(builder, number);
}

static void start_list(const char *key)
{
  neap_put_text(builder, key);
  neap_put_list(builder);
}

static void put_order(uint32_t id)
{
  put_text("item", "bolt");
  put_number("count", 12);
  put_number("price", 3.25);
  start_list("tags");
  neap_put_text(builder, "a");
  neap_put_text(builder, "b");
  neap_put_end(builder);
}

static void put_mixed(uint32_t id)
{
  const char *user = names[id % NAMES];
  char text[32];
  switch ((id * 40503 >> 7) % 6) {
  case 0:
    put_text("op", "put");
    put_text("key", user);
    put_number("value", id * 0.37);
    break;
  case 1:
    put_text("op", "remove");
    put_text("key", user);
    break;
  case 2:
    put_text("op", "move");
    put_text("user", user);
    neap_put_text(builder, "at");
    neap_put_table(builder);
    put_number("x", id % 97);
    put_number("y", 1.5);
    neap_put_end(builder);
    break;
  case 3:
    snprintf(text, sizeof text, "hello %u", id);
    put_text("op", "say");
    put_text("user", user);
    put_text("text", text);
    break;
  case 4:
    put_text("op", "ping");
    neap_put_text(builder, "urgent");
    neap_put_boolean(builder, id % 3 == 0);
    break;
  default:
    put_text("op", "cart");
    put_text("user", user);
    start_list("items");
    for (uint32_t i = 1; i <= 1 + id % 7; i++) neap_put_number(builder, id + i);
    neap_put_end(builder);
  }
}

static void put_dictionary(uint32_t id)
{
  put_number(names[id % 1000], 1);
  put_text(names[id % 1009 + 1000], "on");
  put_number(names[id % 1013 + 2010], id);
}

static void put_table(void (*put)(uint32_t id), uint32_t id)
{
  neap_put_table(builder);
  put_number("id", id);
  put(id);
  neap_put_end(builder);
}

static void put_list(uint32_t id)
{
  start_list("list");
  for (uint32_t i = 1; i <= list_length; i++) put_table(put_fields, id * list_length + i);
  neap_put_end(builder);
}

void values_init(void)
{
  const char *kind = harness_text("value");
  if (!strcmp(kind, "order")) put_fields = put_order;
  if (!strcmp(kind, "mixed")) put_fields = put_mixed;
  if (!strcmp(kind, "dictionary")) put_fields = put_dictionary;
  if (!put_fields) harness_fail(kind, "unknown kind of table");
  list_length = (uint32_t)harness_number("list");
  builder = neap_builder_new();
  for (int i = 0; i < NAMES; i++) snprintf(names[i], sizeof names[i], "user%d", i);
}

struct neap_value_ref *values_build(uint32_t id)
{
  put_table(list_length ? put_list : put_fields, id);
  return neap_builder_finish(builder);
}

uint32_t values_read(struct neap_value_ref *table)
{
  struct neap_value_ref key, value;
  uint32_t id = UINT32_MAX;
  for (size_t i = 0; neap_table_entry(table, i, &key, &value); i++) {
    if (value.type == NEAP_TYPE_TABLE) values_read(&value);
    if (value.type == NEAP_TYPE_NUMBER && neap_value_is(&key, "id")) id = (uint32_t)value.number;
  }
  return id;
}
