/* A group member written in C. It joins a group, sends a synchronous multicast, changes a setting
 * for the whole group and leaves. Each step starts in the callback that ends the previous one.
 *
 *     make install PREFIX=$HOME/neap; export PKG_CONFIG_PATH=$HOME/neap/lib/pkgconfig
 *     cc examples/basics/embed.c $(pkg-config --cflags --libs neap) -o embed && ./embed ann */

#include <neap.h>

#include <stdio.h>
#include <string.h>

static const char GREETING[] = "hello from C";

static int greeting_id; /* Request id of the synchronous send; 0 until it is made. */

static void on_view(
  struct neap_member *m, const char *id, const char *const *members, unsigned count, void *context)
{
  (void)context;
  printf("view %s:", id);
  for (unsigned i = 0; i < count; i++) printf(" %s", members[i]);
  printf("\n");
  if (greeting_id) return;
  struct neap_send_options options = {
    .flags = NEAP_SEND_RSVP, .ack = NEAP_ACK_DELIVERY, .timeout_ms = 2000};
  greeting_id = neap_send_with(m, GREETING, strlen(GREETING), &options);
}

static void on_message(struct neap_member *m, const struct neap_message *message, void *context)
{
  (void)m;
  (void)context;
  printf("%s: %.*s\n", message->from, (int)message->len, (const char *)message->body);
}

/* Called when a synchronous send or a group-wide parameter change has completed. */
static void on_done(struct neap_member *m, const struct neap_done_info *done, void *context)
{
  (void)context;
  char interval[32];
  if (done->code == 0)
    printf("request %d: acknowledged\n", done->id);
  else
    printf("request %d: %s, missing %s\n", done->id, neap_strerror(done->code), done->detail);
  if (done->id == greeting_id) {
    if (neap_set_all(m, "stable.interval", "5s") < 0) printf("refused: %s\n", neap_last_error());
    return;
  }
  if (neap_get(m, "stable.interval", interval, sizeof interval) == 0)
    printf("stable.interval is %s\n", interval);
  /* An invalid value is rejected, and neap_last_error() gives the reason. */
  if (neap_set(m, "stable.interval", "5 parsecs") < 0) printf("refused: %s\n", neap_last_error());
  neap_leave(m);
}

static void on_closed(struct neap_member *m, const char *reason, void *context)
{
  (void)m;
  (void)context;
  printf("closed: %s\n", reason);
}

int main(int argc, char **argv)
{
  struct neap_callbacks callbacks = {
    .view = on_view, .message = on_message, .done = on_done, .closed = on_closed};
  const char *overrides[] = {"gms.join_timeout=500ms", NULL};
  struct neap_join_options options = {
    .stack = "lan", .overrides = overrides, .name = argc > 1 ? argv[1] : "ann", .on = &callbacks};
  struct neap *neap = neap_new();
  if (!neap || !neap_join_with(neap, "embedded", &options)) {
    fprintf(stderr, "cannot join: %s\n", neap_last_error());
    neap_free(neap);
    return 1;
  }
  while (neap_step(neap, NEAP_NO_TIMEOUT) > 0) continue;
  neap_free(neap);
  return 0;
}
