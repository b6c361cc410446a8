/* Writes log records for the events of a channel: views, joins, warnings and state transfers. */

#include "channel/event_log.h"

#include "base/text.h"
#include "core/layer.h"

#include <inttypes.h>
#include <stdio.h>

/* Size of a list of members. It is larger than VALUE_LIMIT in base/log_line.c, so that the
 * formatter truncates a long list and adds "...". */
enum { LIST_SIZE = 1100 };

static void log_record(const struct neap_channel *channel, struct neap_record *record)
{
  record->member = channel->name;
  record->group = channel->cluster;
  neap_logger_write(channel->world->logger, record);
}

/* `author` is the layer that has written the text, or NULL. `topic` is that of a warning event. */
static void log_text(struct neap_channel *channel, const struct neap_layer *author,
  struct neap_record record, const struct neap_peer *peer, unsigned topic)
{
  char name[NEAP_ADDR_TEXT], number[12];
  snprintf(number, sizeof number, "%u", topic);
  record.fields[1] = (struct neap_record_field){"topic", topic ? number : NULL};
  record.fields[0] = (struct neap_record_field){"peer", peer ? neap_peer_text(peer, name) : NULL};
  /* The warning that comes with a paused stack repeats the error of its layer. */
  bool is_repetition = channel->stack && channel->stack->paused && !strcmp(record.event, "warning");
  if (author)
    neap_log_to_timeline(author->stack, author, &record);
  else if (!is_repetition)
    neap_timeline_add(&channel->owner.timeline, &record, channel->world->now);
  record.fields[1].name = NULL; /* Only the timeline needs it. */
  log_record(channel, &record);
}

void neap_channel_log(struct neap_channel *channel, enum neap_level level, const char *event,
  const char *text, const struct neap_peer *peer)
{
  log_text(channel, nullptr, (struct neap_record){level, event, text}, peer, 0);
}

/* ---- Views ---- */

static void add_names(struct neap_text *text, struct neap_peer *const *peers, uint32_t count)
{
  char name[NEAP_ADDR_TEXT];
  for (uint32_t i = 0; i < count; i++)
    neap_text_add(text, "%s%s", i ? "," : "", neap_peer_text(peers[i], name));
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

static const char *describe_join(const struct neap_channel *channel, const struct neap_view *view)
{
  bool is_alone = view->count == 1 && !channel->has_consensus;
  return is_alone ? "joined the group as its only member" : "joined the group";
}

static void log_view(const struct neap_channel *channel, const struct neap_view *view)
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
    record.text = describe_join(channel, view);
    *more =
      (struct neap_record_field){"address", neap_addr_text(&view->stack->self->addr, address)};
  } else {
    describe_change(&text, view);
    *more++ =
      (struct neap_record_field){"joined", list_names(joined, view->joined, view->joined_count)};
    *more = (struct neap_record_field){"left", list_names(left, view->left, view->left_count)};
  }
  log_record(channel, &record);
}

/* ---- Views in the timeline ---- */

/* Appends names in brackets, and abbreviates them so that several lists fit into one record. */
static void add_short_list(
  struct neap_text *text, const char brackets[2], struct neap_peer *const *peers, uint32_t count)
{
  char name[NEAP_ADDR_TEXT];
  size_t limit = text->len + NEAP_TIMELINE_STRING / 4;
  uint32_t i = 0;
  neap_text_add(text, "%c", brackets[0]);
  for (; i < count && text->len < limit; i++)
    neap_text_add(text, "%s%s", i ? " " : "", neap_peer_text(peers[i], name));
  if (i < count) neap_text_add(text, " and %" PRIu32 " more", count - i);
  neap_text_add(text, "%c", brackets[1]);
}

/* Unlike the log, the timeline has one record for each member that joins or leaves, and none for a
 * view that only ends a flush. The field `id` tells the view from those of other runs, whose
 * members may have the same names, and `address` tells a member from its restarted successor. */
static void record_view(struct neap_channel *channel, const struct neap_view *view)
{
  char label[NEAP_TIMELINE_STRING], parts[NEAP_TIMELINE_STRING], id[2 * NEAP_ADDR_TEXT];
  char name[NEAP_ADDR_TEXT], creator_name[NEAP_ADDR_TEXT], address_text[NEAP_ADDR_TEXT];
  struct neap_text text = neap_text_of(label, sizeof label);
  neap_text_add(&text, "%s ", neap_view_text(view, id, sizeof id));
  add_short_list(&text, "()", view->members, view->count);
  snprintf(id, sizeof id, "%s|%" PRIu64, neap_addr_text(&view->creator, name), view->number);
  const struct neap_peer *creator = neap_peer_find(view->stack, &view->creator);
  struct neap_record record = {
    NEAP_LEVEL_INFO, .fields = {{"view", label}, {"id", id},
                       {"by", neap_peer_text(creator ? creator : view->members[0], creator_name)},
                       {"peer"}, {"action"}, {"address"}}};
  struct neap_record_field *peer = &record.fields[3], *action = &record.fields[4];
  struct neap_record_field *address = &record.fields[5];
  struct neap_timeline *timeline = &channel->owner.timeline;
  uint64_t now = channel->world->now;

  if (is_first_view(view)) {
    record.event = "join";
    record.text = describe_join(channel, view);
    peer->value = channel->name;
    address->value = neap_addr_text(&view->stack->self->addr, address_text);
    neap_timeline_add(timeline, &record, now);
    return;
  }
  if (view->merged) {
    text = neap_text_of(parts, sizeof parts);
    neap_text_add(&text, "merged");
    for (uint32_t i = 0; i < view->part_count; i++) {
      neap_text_add(&text, " ");
      add_short_list(&text, "[]", view->parts[i].members, view->parts[i].count);
    }
    record.event = "merge";
    record.text = parts;
    neap_timeline_add(timeline, &record, now);
  }
  record.event = "arrival";
  record.text = "";
  for (uint32_t i = 0; i < view->joined_count && !view->merged; i++) {
    peer->value = neap_peer_text(view->joined[i], name);
    neap_timeline_add(timeline, &record, now);
  }
  record.event = "departure";
  for (uint32_t i = 0; i < view->left_count; i++) {
    record.text = neap_log_departure_reason(view->left[i]);
    peer->value = neap_peer_text(view->left[i], name);
    address->value = neap_addr_text(&view->left[i]->addr, address_text);
    action->value = view->left[i]->is_leaving ? "removed" : "excluded";
    neap_timeline_add(timeline, &record, now);
  }
}

/* ---- Events ---- */

void neap_channel_log_event(struct neap_channel *channel, const struct neap_event *event)
{
  switch (event->kind) {
  case NEAP_EVENT_VIEW:
    record_view(channel, event->view.view);
    if (neap_logger_enabled(channel->world->logger, NEAP_LEVEL_INFO))
      log_view(channel, event->view.view);
    break;
  case NEAP_EVENT_CONNECT_FAILED:
    /* A member that has a view was not joining. The layer that made it leave has logged why. */
    if (channel->stack && channel->stack->view) break;
    neap_channel_log(channel, NEAP_LEVEL_ERROR, "join_failed", event->connect_failed.reason, NULL);
    break;
  case NEAP_EVENT_REJOIN:
    /* A joiner that turns to another coordinator has lost nothing. gms warns if that goes on. */
    if (channel->owner.join.attempts)
      neap_channel_log(channel, NEAP_LEVEL_INFO, "join_retry", event->rejoin.reason, NULL);
    else
      neap_channel_log(channel, NEAP_LEVEL_WARNING, "rejoin", event->rejoin.reason, NULL);
    break;
  case NEAP_EVENT_DISCONNECTED:
    neap_channel_log(channel, NEAP_LEVEL_INFO, "leave", "left the group", NULL);
    break;
  case NEAP_EVENT_CLOSED:
    neap_channel_log(channel, NEAP_LEVEL_INFO, "close", "the channel is closed", NULL);
    break;
  case NEAP_EVENT_WARNING:
    log_text(channel, event->origin,
      (struct neap_record){NEAP_LEVEL_WARNING, "warning", event->warning.text}, event->warning.peer,
      event->topic);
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
