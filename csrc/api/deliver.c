/* Passes the messages and events in the delivery queues to the callbacks of libneap, or to Lua.
 *
 * A program that embeds libneap also runs a Lua state, which opens the channels and serves the
 * REPL. Many events therefore go to both Lua and a C callback. A callback may close its member. The
 * channel then stays allocated until its closed event is handled here, but its stack and inboxes
 * are freed at once. */

#include "api/private.h"

#include "base/alloc.h"
#include "base/array.h"
#include "base/text.h"
#include "wire/object.h"

#include <stdio.h>
#include <string.h>

/* ---- Messages ---- */

static const char *sender_address(struct neap_member *member, const struct neap_peer *peer)
{
  NEAP_ARRAY_RESERVE(member->senders, member->senders_capacity, peer->slot + 1);
  struct neap_api_sender *sender = &member->senders[peer->slot];
  if (!neap_addr_equal(&sender->addr, &peer->addr)) {
    sender->addr = peer->addr;
    neap_addr_text(&peer->addr, sender->address);
  }
  return sender->address;
}

/* Reads the table that a message carries into `table`. Returns NULL if there is none. */
static struct neap_value_ref *read_table(struct neap_channel *channel, const struct neap_msg *m,
  struct neap_slice payload, struct neap_value_ref *table)
{
  const size_t start = sizeof NEAP_TABLE_PREFIX - 1;
  if (!neap_has_table_prefix(payload.at, payload.len) || m->flags & NEAP_LITERAL) return NULL;
  *table = neap_api_read_value(payload.at + start, payload.len - start);
  if (table->type == NEAP_TYPE_TABLE &&
      neap_value_is_valid(payload.at + start, payload.len - start))
    return table;
  channel->malformed_values++;
  return NULL;
}

/* Consecutive messages that are timed together; see channel/activity.h. */
struct run {
  uint64_t started_at;
  uint32_t count;
};

static void end_run(struct neap_channel *channel, struct run *run, const struct neap_msg *request)
{
  if (!run->count) return;
  uint64_t now = neap_real_clock();
  neap_activity_note_c_run(channel, request, now - run->started_at, run->count);
  *run = (struct run){now};
}

static void deliver_inbox(struct neap_member *member, struct neap_inbox *inbox)
{
  struct neap *neap = member->neap;
  struct neap_channel *channel = member->channel;
  /* neap_free() runs no callbacks. Leave the messages in the inbox, because taking one would
   * confirm its delivery to a synchronous send. Without rsvp, a sender that is leaving too would
   * wait for them in vain. */
  if (neap->is_freeing && channel->has_rsvp) return;
  struct neap_message message = {.from_address = sender_address(member, inbox->peer)};
  message.from = inbox->peer->name[0] ? inbox->peer->name : message.from_address;
  const struct neap_stack *stack = channel->stack;
  struct neap_value_ref table;
  struct neap_msg *m;
  struct run run = {neap_real_clock()};
  while (channel->stack == stack && (m = neap_inbox_take_in_slice(channel, inbox))) {
    struct neap_slice payload = neap_msg_payload(m);
    message.body = payload.at;
    message.len = payload.len;
    message.to = m->to ? channel->name : NULL;
    message.to_address = m->to ? member->address : NULL;
    message.oob = m->flags & NEAP_OOB;
    message.replayed = (m->marks & NEAP_REPLAYED) != 0;
    message.seqno = m->seqno;
    message.index = channel->has_consensus && !m->to ? m->seqno : 0;
    message.table = neap_msg_is_call(m) ? NULL : read_table(channel, m, payload, &table);
    if (neap->is_freeing) {
      inbox->dropped_unhandled += neap_channel_must_handle(channel, m);
    } else if (neap_msg_is_call(m)) {
      end_run(channel, &run, NULL);
      neap_api_serve(member, m, &message);
      run.count++;
      end_run(channel, &run, m);
    } else {
      neap->should_return = true;
      if (member->on.message)
        member->on.message(member, &message, member->context);
      else
        neap_msg_mark_failed(m);
      run.count++;
      if (channel->activity.single_runs) end_run(channel, &run, NULL);
    }
    neap_msg_free(m);
  }
  end_run(channel, &run, NULL);
}

/* Delivers the messages that were held back while delivery was suspended. */
static void deliver_waiting(struct neap_member *member)
{
  uint32_t slot = 0;
  for (struct neap_inbox *inbox; (inbox = neap_channel_next_inbox(member->channel, &slot));)
    deliver_inbox(member, inbox);
}

/* ---- Views ---- */

/* The unused space in the allocation of a struct neap_view_info. */
struct view_space {
  struct neap_member_set *sets;
  const char **pointers;
  size_t *lens;
  char (*texts)[NEAP_ADDR_TEXT];
  char *bytes; /* For metadata. */
};

/* Each entry of a set has a name, an address and an IP address as text, and metadata. */
enum { TEXTS_PER_MEMBER = 3, POINTERS_PER_MEMBER = 4 };

static size_t metadata_size(struct neap_peer *const *peers, uint32_t count)
{
  size_t size = 0;
  for (uint32_t i = 0; i < count; i++) size += peers[i]->metadata_len + 1u;
  return size;
}

static const char *copy_metadata(struct view_space *space, const struct neap_peer *peer)
{
  const char *metadata = neap_peer_metadata(peer);
  if (!metadata) return NULL;
  char *copy = memcpy(space->bytes, metadata, peer->metadata_len + 1u);
  space->bytes += peer->metadata_len + 1u;
  return copy;
}

static const struct neap_member_set *copy_members(
  struct view_space *space, struct neap_peer *const *peers, uint32_t count)
{
  const char **names = space->pointers, **addresses = names + count;
  const char **ips = addresses + count, **metadata = ips + count;
  size_t *lens = space->lens;
  space->pointers += POINTERS_PER_MEMBER * count;
  space->lens += count;
  for (uint32_t i = 0; i < count; i++) {
    names[i] = neap_peer_text(peers[i], *space->texts++);
    addresses[i] = neap_addr_text(&peers[i]->addr, *space->texts++);
    ips[i] = neap_peer_ip(peers[i], *space->texts++);
    metadata[i] = copy_metadata(space, peers[i]);
    lens[i] = peers[i]->metadata_len;
  }
  *space->sets = (struct neap_member_set){.names = names,
    .addresses = addresses,
    .count = count,
    .ips = ips,
    .metadata = metadata,
    .metadata_lens = lens};
  return space->sets++;
}

/* Returns a copy that does not refer to the stack, in one allocation. */
static struct neap_view_info *copy_view(const struct neap_view *view)
{
  enum { ID_SIZE = NEAP_NAME_MAX + 24, NAMED_SETS = 5 };
  size_t set_count = NAMED_SETS + view->part_count;
  size_t count = view->count + view->joined_count + view->left_count + view->reunited_count +
                 view->transitional_count;
  for (uint32_t i = 0; i < view->part_count; i++) count += view->parts[i].count;
  size_t member_size =
    POINTERS_PER_MEMBER * sizeof(char *) + sizeof(size_t) + TEXTS_PER_MEMBER * NEAP_ADDR_TEXT;
  /* An upper bound for the metadata. Four of the named sets are subsets of the members, and so are
   * all parts together. Only `left` has other peers. */
  size_t bytes = NAMED_SETS * metadata_size(view->members, view->count) +
                 metadata_size(view->left, view->left_count);
  struct neap_view_info *info =
    neap_malloc(sizeof *info + set_count * sizeof(struct neap_member_set) +
                view->part_count * sizeof(void *) + count * member_size + ID_SIZE + bytes);
  struct view_space space = {.sets = (struct neap_member_set *)(info + 1)};
  const struct neap_member_set **parts = (const struct neap_member_set **)(space.sets + set_count);
  space.pointers = (const char **)(parts + view->part_count);
  space.lens = (size_t *)(space.pointers + POINTERS_PER_MEMBER * count);
  space.texts = (char (*)[NEAP_ADDR_TEXT])(space.lens + count);
  space.bytes = (char *)(space.texts + TEXTS_PER_MEMBER * count) + ID_SIZE;
  *info = (struct neap_view_info){
    .number = view->number, .parts = parts, .part_count = view->part_count, .merged = view->merged};
  info->members = copy_members(&space, view->members, view->count);
  info->joined = copy_members(&space, view->joined, view->joined_count);
  info->left = copy_members(&space, view->left, view->left_count);
  info->reunited = copy_members(&space, view->reunited, view->reunited_count);
  info->transitional = copy_members(&space, view->transitional, view->transitional_count);
  for (uint32_t i = 0; i < view->part_count; i++)
    parts[i] = copy_members(&space, view->parts[i].members, view->parts[i].count);
  info->id = neap_view_text(view, (char *)space.texts, ID_SIZE);
  return info;
}

/* ---- Events ----
 *
 * The handlers take ownership of their event. */

static void pass_to_lua(struct neap *neap, struct neap_channel *channel, struct neap_event *event)
{
  lua_pushinteger(neap->L, channel->id);
  lua_pushlightuserdata(neap->L, event);
  neap_api_call_or_log(neap, "on_event", 2);
}

/* Handles an event for which no C request is waiting. A send from the REPL may be waiting for it,
 * so it goes to Lua if there is a REPL. */
static void pass_to_lua_sender(struct neap_member *member, struct neap_event *event)
{
  if (member->neap->has_repl)
    pass_to_lua(member->neap, member->channel, event);
  else
    neap_channel_free_event(event);
}

static void report_writable(struct neap_member *member)
{
  neap_waits_on_writable(member->channel);
  member->neap->should_return = true;
  if (member->on.writable) member->on.writable(member, member->context);
}

static void on_view(struct neap_member *member, struct neap_event *event)
{
  const struct neap_view *view = event->view.view;
  free(member->view);
  const struct neap_view_info *info = member->view = copy_view(view);
  for (uint32_t i = 0; i < view->count; i++) /* The address changes when the member rejoins. */
    if (view->members[i]->self) neap_addr_text(&view->members[i]->addr, member->address);
  pass_to_lua(member->neap, member->channel, event);
  bool was_blocked = member->was_blocked;
  member->was_blocked = false;
  member->neap->should_return = true;
  if (member->on.view)
    member->on.view(member, info->id, info->members->names, info->members->count, member->context);
  /* A send may have been blocked by a member that has now left, so let the application retry. */
  if (was_blocked) report_writable(member);
}

static void on_block_or_unblock(struct neap_member *member, struct neap_event *event)
{
  void (*callback)(struct neap_member *, void *) =
    event->kind == NEAP_EVENT_BLOCK ? member->on.block : member->on.unblock;
  neap_channel_free_event(event);
  if (!callback) return;
  member->neap->should_return = true;
  callback(member, member->context);
}

static void on_warning(struct neap_member *member, struct neap_event *event)
{
  char text[sizeof event->warning.text], name[NEAP_ADDR_TEXT];
  const char *peer = event->warning.peer ? neap_peer_text(event->warning.peer, name) : NULL;
  memcpy(text, event->warning.text, sizeof text);
  pass_to_lua(member->neap, member->channel, event);
  if (!member->on.warning) return;
  member->neap->should_return = true;
  member->on.warning(member, text, peer, member->context);
}

static void on_leader(struct neap_member *member, struct neap_event *event)
{
  const char *name = *event->leader.name ? event->leader.name : NULL;
  member->neap->should_return = true;
  if (member->on.leader) member->on.leader(member, event->leader.term, name, member->context);
  neap_channel_free_event(event);
}

/* Returns the names in `list`, one per line, or NULL if the list is empty. Omits the members that
 * have acked but ignored the option `ack_on`, and with `only_failed` all that have not failed. The
 * caller frees the string. */
static char *join_names(const struct neap_member_list *list, bool only_failed)
{
  if (!list || !list->count) return NULL;
  char name[NEAP_ADDR_TEXT];
  size_t size = list->count * sizeof name;
  char *names = neap_malloc(size);
  struct neap_text text = neap_text_of(names, size);
  for (const struct neap_member_info *at = list->entries; at < list->entries + list->count; at++)
    if (only_failed ? at->failed : !at->ignored_ack_on)
      neap_text_add(&text, "%s%s", text.len ? "\n" : "", neap_peer_text(at->peer, name));
  return names;
}

/* Handles an event that ends the request `id`. `list` may be NULL. */
static void on_request_done(struct neap_member *member, struct neap_event *event, uint32_t id,
  struct neap_done_info info, const struct neap_member_list *list)
{
  char *missing = join_names(list, false);
  info.detail = missing;
  if (neap_api_finish_request(member, id, info))
    neap_channel_free_event(event);
  else
    pass_to_lua_sender(member, event);
  free(missing);
}

static void on_rsvp_done(struct neap_member *member, struct neap_event *event)
{
  char *acked = join_names(event->rsvp_done.acked, false);
  char *failed = join_names(event->rsvp_done.members, true);
  struct neap_done_info info = {.code = event->rsvp_done.code,
    .acked = acked,
    .failed = failed,
    .index = event->rsvp_done.index,
    .withdrawn = event->rsvp_done.withdrawn};
  on_request_done(member, event, event->rsvp_done.request_id, info, event->rsvp_done.members);
  free(acked);
  free(failed);
}

static void on_settings_done(struct neap_member *member, struct neap_event *event)
{
  const struct neap_msg *m = event->settings_done.detail;
  uint32_t id = event->settings_done.request_id;
  int code = event->settings_done.code < 0 ? event->settings_done.code : 0;
  char *detail = code && m && m->len ? strndup((const char *)m->body, m->len) : strdup("");
  NEAP_ASSERT(detail);
  /* After a timeout, the detail has one line for each missing member. */
  char *end = strrchr(detail, '\n');
  if (end && !end[1]) *end = 0;
  pass_to_lua(member->neap, member->channel, event);
  neap_api_finish_request(member, id, (struct neap_done_info){.code = code, .detail = detail});
  free(detail);
}

/* Fails the pending requests with `code`, because their stack has closed. The `done` callback may
 * make new requests meanwhile. Those are left alone, so the requests are counted first. */
static void fail_requests(struct neap_member *member, int code)
{
  bool is_fetching = member->channel->fetch.is_for_c_api && member->channel->fetch.request.id;
  /* neap_api_end_state_transfers() finishes the request of a fetch, so that one is not counted. */
  uint32_t count = member->request_count - is_fetching;
  neap_api_end_state_transfers(member);
  for (; count; count--)
    neap_api_finish_request(member, member->requests[0].id, (struct neap_done_info){.code = code});
}

/* Writes why a member's leave has failed into `reason`, if it has. Keeps that for neap_free(),
 * if no callback is going to report it. */
static void explain_failed_leave(struct neap_member *member, char reason[NEAP_ERROR_MAX])
{
  struct neap *neap = member->neap;
  int code = neap_channel_describe_losses(member->channel, reason, NEAP_ERROR_MAX);
  if (!code || member->on.closed || neap->loss_code) return;
  neap->loss_code = code;
  struct neap_text text = neap_text_of(neap->loss, sizeof neap->loss);
  neap_text_add(&text, "%s/%s: %s", member->channel->cluster, member->channel->name, reason);
}

static void on_closed(struct neap_member *member, struct neap_event *event)
{
  struct neap *neap = member->neap;
  uint32_t id = member->channel->id;
  pass_to_lua(neap, member->channel, event);
  char reason[NEAP_ERROR_MAX];
  strcpy(reason, member->channel->leave_requested ? "left" : "closed");
  if (member->channel->leave_requested) explain_failed_leave(member, reason);
  lua_pushinteger(neap->L, id);
  if (neap_api_call(neap, "failure", 1, 1, "neap_step") == 0) {
    if (lua_isstring(neap->L, -1)) snprintf(reason, sizeof reason, "%s", lua_tostring(neap->L, -1));
    lua_pop(neap->L, 1);
  }
  fail_requests(member, NEAP_CLOSED);
  neap->should_return = true;
  if (member->on.closed) member->on.closed(member, reason, member->context);
  ((struct neap_bind_channel *)member->channel->host)->member = NULL;
  neap_api_free_member(member);
  lua_pushinteger(neap->L, id);
  neap_api_call_or_log(neap, "release", 1);
}

static void deliver_event(struct neap_member *member, struct neap_event *event)
{
  switch (event->kind) {
  case NEAP_EVENT_VIEW:
    on_view(member, event);
    break;
  case NEAP_EVENT_BLOCK:
  case NEAP_EVENT_UNBLOCK:
    on_block_or_unblock(member, event);
    break;
  case NEAP_EVENT_WARNING:
    on_warning(member, event);
    break;
  case NEAP_EVENT_RSVP_ACK:
    pass_to_lua_sender(member, event);
    break;
  case NEAP_EVENT_LEADER:
    on_leader(member, event);
    break;
  case NEAP_EVENT_RSVP_DONE:
    on_rsvp_done(member, event);
    break;
  case NEAP_EVENT_FLUSH_DONE:
    on_request_done(member, event, event->flush_done.request_id,
      (struct neap_done_info){.code = event->flush_done.code}, event->flush_done.missing);
    break;
  case NEAP_EVENT_SETTINGS_DONE:
    on_settings_done(member, event);
    break;
  case NEAP_EVENT_WRITABLE:
    pass_to_lua_sender(member, event);
    if (member->was_blocked) report_writable(member);
    break;
  case NEAP_EVENT_DRAIN: /* C callbacks cannot yield, so those for earlier messages are done. */
    neap_channel_drained(
      member->channel, event->drain.barrier_id, member->neap->is_freeing ? NEAP_CLOSED : 0);
    neap_channel_free_event(event);
    break;
  case NEAP_EVENT_RESUME_DELIVERY:
    neap_channel_free_event(event);
    deliver_waiting(member);
    break;
  case NEAP_EVENT_REJOIN:
    pass_to_lua(member->neap, member->channel, event);
    fail_requests(member, NEAP_RESET);
    break;
  case NEAP_EVENT_CLOSED:
    on_closed(member, event);
    break;
  default:
    if (neap_api_handle_state_event(member, event))
      neap_channel_free_event(event);
    else
      pass_to_lua(member->neap, member->channel, event);
  }
}

static void deliver_call_entry(struct neap *neap, struct neap_channel *channel,
  struct neap_member *member, struct neap_delivery *entry)
{
  if (entry->call && entry->call->is_for_c_api) {
    neap_api_report_call(member, entry->call);
    /* The application may have been blocked by the limit on pending calls. One has now ended. */
    if (member->was_blocked) report_writable(member);
    return;
  }
  lua_pushinteger(neap->L, channel->id);
  lua_pushlightuserdata(neap->L, entry);
  neap_api_call_or_log(neap, "on_call_entry", 2);
}

void neap_api_deliver(struct neap *neap)
{
  struct neap_delivery entry;
  for (struct neap_channel *channel; (channel = neap_bind_next_delivery(neap->world, &entry));) {
    /* A channel that was opened from the REPL has no member. */
    struct neap_member *member = ((struct neap_bind_channel *)channel->host)->member;
    if (entry.call || entry.inspection) {
      deliver_call_entry(neap, channel, member, &entry);
    } else if (member && entry.inbox) {
      deliver_inbox(member, entry.inbox);
    } else if (member) {
      deliver_event(member, entry.event);
    } else if (entry.inbox) {
      lua_pushinteger(neap->L, channel->id);
      lua_pushinteger(neap->L, entry.inbox->peer->slot);
      neap_api_call_or_log(neap, "on_messages", 2);
    } else {
      pass_to_lua(neap, channel, entry.event);
    }
  }
}
