/* Writes log records for the events of a channel: views, joins, warnings and state transfers. */

#include "channel/event_log.h"

#include "base/text.h"
#include "core/layer.h"

#include <inttypes.h>
#include <stdio.h>

/* Size of a list of members. It is larger than VALUE_LIMIT in base/log_line.c, so that the
 * formatter truncates a long list and adds "...". */
enum { LIST_SIZE = 1100 };

static void log_record(struct neap_channel *channel, struct neap_record *record)
{
  neap_timeline_add(&channel->owner.timeline, record, channel->world->now);
  record->member = channel->name;
  record->group = channel->cluster;
  neap_logger_write(channel->world->logger, record);
}

void neap_channel_log(struct neap_channel *channel, enum neap_level level, const char *event,
  const char *text, const struct neap_peer *peer)
{
  char name[NEAP_ADDR_TEXT];
  log_record(channel, &(struct neap_record){level, event, text,
                        .fields = {{"peer", peer ? neap_peer_text(peer, name) : NULL}}});
}

/* ---- Views ---- */

static void add_names(struct neap_text *text, struct neap_peer *const *peers, uint32_t count)
{
  char name[NEAP_ADDR_TEXT];
  for (uint32_t i = 0; i < count && !text->truncated; i++) {
    const char *member = neap_peer_text(peers[i], name);
    if (i) neap_text_add_bytes(text, ",", 1);
    neap_text_add_bytes(text, member, strlen(member));
  }
}

/* Returns the names of `peers` in `list`, or NULL if there are none. */
static const char *list_names(char list[LIST_SIZE], struct neap_peer *const *peers, uint32_t count)
{
  struct neap_text text = neap_text_of(list, LIST_SIZE);
  add_names(&text, peers, count);
  return count ? list : NULL;
}

/* A view carries only the reasons for exclusions, and none if its coordinator runs JGroups. */
static void describe_departure(
  struct neap_text *text, const struct neap_view *view, const struct neap_peer *peer)
{
  char name[NEAP_ADDR_TEXT];
  const struct neap_peer *coordinator = view->members[0];
  neap_text_add(text, "%s%s left ", text->len ? "; " : "", neap_peer_text(peer, name));
  if (peer->departure)
    neap_text_add(text, "(%s)", peer->departure);
  else if (view->merged || coordinator->self)
    neap_text_add(text, "(reason unknown at this member)");
  else
    neap_text_add(text, "(the coordinator %s logs the reason)", neap_peer_text(coordinator, name));
}

static void describe_change(struct neap_text *text, const struct neap_view *view)
{
  if (view->merged) {
    neap_text_add(text, "merged");
    for (uint32_t i = 0; i < view->part_count; i++) {
      neap_text_add(text, " [");
      add_names(text, view->parts[i].members, view->parts[i].count);
      neap_text_add(text, "]");
    }
  } else if (view->joined_count) {
    add_names(text, view->joined, view->joined_count);
    neap_text_add(text, " joined");
  }
  for (uint32_t i = 0; i < view->left_count; i++) describe_departure(text, view, view->left[i]);
  if (!text->len) neap_text_add(text, "the members are the same");
}

static bool is_first_view(const struct neap_view *view)
{
  for (uint32_t i = 0; i < view->joined_count; i++)
    if (view->joined[i]->self) return true;
  return false;
}

/* Gives each member that `view` removes a record of its own in the timeline, with the reason. */
static void record_departures(
  struct neap_channel *channel, const struct neap_view *view, const char *id, const char *members)
{
  char name[NEAP_ADDR_TEXT], coordinator[NEAP_ADDR_TEXT];
  const struct neap_peer *creator = neap_peer_find(view->stack, &view->creator);
  for (uint32_t i = 0; i < view->left_count; i++) {
    const struct neap_peer *peer = view->left[i];
    struct neap_record record = {NEAP_LEVEL_INFO, "departure", neap_log_departure_reason(peer),
      .fields = {{"peer", neap_peer_text(peer, name)},
        {"action", peer->is_leaving ? "removed" : "excluded"}, {"view", id}, {"members", members},
        {"by", neap_peer_text(creator ? creator : view->members[0], coordinator)}}};
    neap_timeline_add(&channel->owner.timeline, &record, channel->world->now);
  }
}

static void log_view(struct neap_channel *channel, const struct neap_view *view)
{
  char buffer[NEAP_LINE_SIZE], id[2 * NEAP_ADDR_TEXT], address[NEAP_ADDR_TEXT], size[16];
  char members[LIST_SIZE], joined[LIST_SIZE], left[LIST_SIZE];
  struct neap_text text = neap_text_of(buffer, sizeof buffer);
  snprintf(size, sizeof size, "%" PRIu32, view->count);
  struct neap_record record = {NEAP_LEVEL_INFO, view->merged ? "merge" : "view", buffer,
    .fields = {{"view", neap_view_text(view, id, sizeof id)}, {"size", size, true},
      {"members", list_names(members, view->members, view->count)}}};
  struct neap_record_field *more = &record.fields[3];
  if (is_first_view(view)) {
    record.event = "join";
    bool is_alone = view->count == 1 && !channel->has_consensus;
    record.text = is_alone ? "joined the group as its only member" : "joined the group";
    *more =
      (struct neap_record_field){"address", neap_addr_text(&view->stack->self->addr, address)};
  } else {
    describe_change(&text, view);
    record_departures(channel, view, id, members);
    *more++ =
      (struct neap_record_field){"joined", list_names(joined, view->joined, view->joined_count)};
    *more = (struct neap_record_field){"left", list_names(left, view->left, view->left_count)};
  }
  log_record(channel, &record);
}

/* ---- Events ---- */

void neap_channel_log_event(struct neap_channel *channel, const struct neap_event *event)
{
  switch (event->kind) {
  case NEAP_EVENT_VIEW:
    log_view(channel, event->view.view);
    break;
  case NEAP_EVENT_CONNECT_FAILED:
    /* A member that has a view was not joining. The layer that made it leave has logged why. */
    if (channel->stack && channel->stack->view) break;
    neap_channel_log(channel, NEAP_LEVEL_ERROR, "join_failed", event->connect_failed.reason, NULL);
    break;
  case NEAP_EVENT_REJOIN:
    neap_channel_log(channel, NEAP_LEVEL_WARNING, "rejoin", event->rejoin.reason, NULL);
    break;
  case NEAP_EVENT_DISCONNECTED:
    neap_channel_log(channel, NEAP_LEVEL_INFO, "leave", "left the group", NULL);
    break;
  case NEAP_EVENT_CLOSED:
    neap_channel_log(channel, NEAP_LEVEL_INFO, "close", "the channel is closed", NULL);
    break;
  case NEAP_EVENT_WARNING:
    neap_channel_log(
      channel, NEAP_LEVEL_WARNING, "warning", event->warning.text, event->warning.peer);
    break;
  case NEAP_EVENT_STATE_REQUEST:
    neap_channel_log(channel, NEAP_LEVEL_INFO, "state_request",
      channel->has_consensus ? "taking a snapshot" : "a member requests the state",
      event->state_request.peer);
    break;
  case NEAP_EVENT_STATE_BEGIN:
    neap_channel_log(channel, NEAP_LEVEL_INFO, "state_begin",
      channel->has_consensus ? "installing a snapshot" : "receiving the state",
      event->state_begin.peer);
    break;
  case NEAP_EVENT_STATE_END:
    neap_channel_log(channel, NEAP_LEVEL_INFO, "state_end", "received the state", NULL);
    break;
  case NEAP_EVENT_STATE_ABORTED:
    neap_channel_log(channel, NEAP_LEVEL_INFO, "state_aborted", event->state_aborted.reason, NULL);
    break;
  case NEAP_EVENT_STATE_FAILED:
    neap_channel_log(channel, NEAP_LEVEL_WARNING, "state_failed", event->state_failed.reason, NULL);
    break;
  default:
    break;
  }
}
