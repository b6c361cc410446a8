/* Changes of the stack's layers between two views. settings/layers.c describes the agreement.
 *
 * Each REPORT carries the member's newest layout (config/layout.h). The newest in the first part
 * belongs to the next view: every member applies it after the old view's last multicast has passed
 * the upper layers, and before the view goes up. The same rule serves a commit, a join and a merge.
 * If no layer has ever been changed, the layers of that part's first member count. A member that
 * cannot run the layout multicasts REFUSED with the reason, if possible before it sends READY. The
 * first part has voted for its layout, so neither a joiner nor another part can force it out.
 *
 * A joiner that refuses leaves the group, and looks for another (gms/join.c). If a member of a
 * later part refuses, that part abandons the merge: it suspects all other members, and so continues
 * alone and with its own layers. The merge layer prevents most such merges, but cannot know the
 * order of the parts, which layers a member has loaded, or a layout that is not announced.
 *
 * Every message is received by the same version of the stack that sent it:
 *
 *   - A multicast is delivered in the view in which it was sent. One that an upper layer creates
 *     during a flush waits at that layer's output (core/cork.h), so it passes no old layer.
 *   - If the flush changes the layers of a member, all members hold their other messages in the
 *     same way, and block the application's unicasts. Each then unicasts QUIESCED to every member,
 *     and sends READY only when it has QUIESCED from all. Unicasts are FIFO, so the old layers have
 *     seen all that were sent to them.
 *   - Unicasts and unreliable multicasts carry the version of the layers. A message of another
 *     version is dropped. It is unreliable, or it crossed a partition.
 *
 * The annotation is: u8 flags, u32 version of the applied layout, clong epoch, and if that is not
 * 0, addr creator, addr requester and cint request id; then the text of the layout.
 *
 * Source: van Renesse et al., "Building Adaptive Systems Using Ensemble" (1998). */

#include <stdio.h>
#include <string.h>

#include "core/cork.h"
#include "layers/flush/flush.h"
#include "wire/compat.h"

enum { HAS_VIEW = 1, IS_UNDO = 2 }; /* The flags of the annotation. */

enum { ANNOTATION_SIZE = 128 + NEAP_LAYOUT_SIZE, REASON_SIZE = 1024 };

/* A decoded annotation. */
struct reported_layers {
  bool has_view; /* The member is not a joiner. */
  uint32_t version;
  struct neap_layout layout;
};

static struct neap_layouts *layouts_of(const struct flush *f)
{
  return f->layer.stack->owner->layouts;
}

/* Returns a short id for a layout, which is 0 only for an unchanged stack. It starts from the last
 * four random bytes of the creator's address. */
static uint32_t version_of(const struct neap_layout *layout)
{
  if (!layout->epoch) return 0;
  struct neap_reader r = neap_reader_of(layout->creator.bytes + NEAP_ADDR_STACK_HASH_AT - 4, 4);
  return (neap_read_u32(&r) + (uint32_t)layout->epoch) | 1u << 31;
}

/* ---- The annotation ---- */

/* Sets the annotation for this member's next REPORT. */
void flush_layers_annotate(struct flush *f)
{
  const struct neap_layout *layout = &layouts_of(f)->newest;
  uint8_t bytes[ANNOTATION_SIZE];
  char text[NEAP_LAYOUT_SIZE];
  struct neap_writer w = {bytes, bytes + sizeof bytes, false};
  neap_write_u8(&w, (f->installed ? HAS_VIEW : 0) | (layout->undo ? IS_UNDO : 0));
  neap_write_u32(&w, f->version);
  neap_write_clong(&w, layout->epoch);
  if (layout->epoch) {
    neap_write_addr(&w, &layout->creator);
    neap_write_addr(&w, &layout->requester);
    neap_write_cint(&w, layout->request_id);
  }
  neap_layout_describe(f->layer.stack, text);
  neap_write_bytes(&w, text, strlen(text));
  struct neap_msg *m = neap_msg_new_bytes(f->layer.stack, bytes, neap_written(&w, bytes));
  flush_annotate(f, NEAP_EXT_FLUSH, m);
  neap_msg_free(m);
}

static bool decode(const struct neap_annotation *a, struct reported_layers *reported)
{
  struct neap_reader r = neap_reader_of(a->data, a->len);
  struct neap_layout *layout = &reported->layout;
  uint8_t flags = neap_read_u8(&r);
  *reported =
    (struct reported_layers){flags & HAS_VIEW, neap_read_u32(&r), {.undo = flags & IS_UNDO}};
  layout->epoch = neap_read_clong(&r);
  if (layout->epoch) {
    neap_read_addr(&r, &layout->creator);
    neap_read_addr(&r, &layout->requester);
    layout->request_id = neap_read_cint(&r);
    /* Other kinds of address point into the annotation. */
    if (layout->creator.kind != NEAP_ADDR_UUID || layout->requester.kind != NEAP_ADDR_UUID)
      return false;
  }
  if (r.fault || neap_reader_remaining(&r) >= sizeof layout->text) return false;
  memcpy(layout->text, r.at, neap_reader_remaining(&r));
  return neap_layout_is_well_formed(layout->text);
}

/* Makes `layout` newer than `epoch` without changing its layers. */
static void supersede(struct neap_layout *layout, uint64_t epoch, const struct neap_view *view)
{
  if (!layout->epoch) layout->requester = view->creator;
  layout->epoch = epoch + 1;
  layout->undo = false;
  layout->creator = neap_layout_merge_id(view);
}

/* Sets t->layout. Returns true if a member has exchanged messages with other layers. */
static bool choose_layout(struct flush_transition *t)
{
  struct reported_layers reported;
  struct neap_layout newest = {0};
  uint32_t version = 0;
  bool found = false, has_version = false, versions_differ = false;
  for (const struct neap_annotation *a = t->view->annotations; a; a = a->next) {
    if (a->topic != NEAP_EXT_FLUSH || !decode(a, &reported)) continue;
    if (reported.has_view) {
      versions_differ |= has_version && reported.version != version;
      version = reported.version;
      has_version = true;
    }
    if (neap_layout_compare(&reported.layout, &newest) > 0) newest = reported.layout;
    if (!t->in_first_part[neap_rank(t->view, a->member)]) continue;
    if (!found || neap_layout_compare(&reported.layout, &t->layout) > 0)
      t->layout = reported.layout;
    found = true;
  }
  if (!found) t->layout = newest;
  /* A member only ever moves to a newer layout. */
  if (neap_layout_compare(&newest, &t->layout) > 0) supersede(&t->layout, newest.epoch, t->view);
  return versions_differ || (has_version && version != version_of(&t->layout));
}

/* ---- Refusing a layout ---- */

#define REFUSAL "cannot run the group's stack"

/* Logs `reason` and multicasts it. */
static void send_refused(struct flush *f, const char *reason)
{
  char line[sizeof REFUSAL ": " + REASON_SIZE];
  snprintf(line, sizeof line, REFUSAL ": %s", reason);
  neap_stack_log(f->layer.stack, &(struct neap_record){NEAP_LEVEL_ERROR, "layers_refused", line});
  struct neap_flush_control_hdr hdr = {.type = NEAP_FLUSH_REFUSED};
  struct neap_msg *m = flush_control_new(f, NULL, f->layer.view, hdr);
  neap_msg_init_body(m, reason, (uint32_t)strnlen(reason, NEAP_EVENT_TEXT));
  m->marks |= NEAP_NO_LOOPBACK;
  neap_pass_down_msg(&f->layer, m);
}

/* Returns true if `member` has sent REFUSED for the view of this member's last REPORT. */
static bool has_refused(const struct flush *f, const struct neap_peer *member)
{
  const struct flush_peer *p = neap_peer_state_find(&f->layer, member);
  return p && flush_same_view(p->refused, f->reported);
}

/* Returns true if `t` is a merge in which this member has to adopt the layers of another part. */
static bool is_in_later_part(const struct flush *f, const struct flush_transition *t)
{
  return f->installed && !t->in_first_part[neap_rank(t->view, neap_self(&f->layer))];
}

/* Reports `peer`, and tells the merge layer to keep away from it. */
static void keep_apart(struct flush *f, struct neap_peer *peer, const char *reason)
{
  peer->is_merge_refused = !neap_in_view(f->installed, peer);
  peer->refused_layouts_hash = 0;
  neap_peer_set_stack_difference(peer, reason);
  neap_compat_report_stack(&f->layer, peer);
}

/* Makes the membership layer remove all members but those of this member's part. */
static void abandon_merge(struct flush *f, const struct flush_transition *t)
{
  struct flush_peer *own = neap_peer_state(&f->layer, neap_self(&f->layer));
  own->refused = f->reported;
  for (uint32_t i = 0; i < t->view->count; i++) {
    struct neap_peer *member = t->view->members[i];
    if (neap_in_view(f->installed, member) && !t->in_first_part[i]) continue;
    member->is_leaving = !neap_in_view(f->installed, member); /* No message was meant for it. */
    neap_event_down(&f->layer, &NEAP_EVENT(suspect, .peer = neap_peer_ref(member),
                                 .reason = "the layers of the merged subgroups differ"));
  }
}

/* Abandons the merge in f->next, whose layers this member cannot run. */
static void refuse_merge(struct flush *f, const char *reason)
{
  send_refused(f, reason);
  for (uint32_t i = 0; i < f->next->view->count; i++)
    if (f->next->in_first_part[i]) keep_apart(f, f->next->view->members[i], reason);
  abandon_merge(f, f->next);
}

/* Abandons the merge `t` if another member of this part has refused it, so that the part stays
 * together. */
static void follow_refusal(struct flush *f, const struct flush_transition *t)
{
  if (!is_in_later_part(f, t) || has_refused(f, neap_self(&f->layer))) return;
  for (uint32_t i = 0; i < t->view->transitional_count; i++) {
    if (!has_refused(f, t->view->transitional[i])) continue;
    abandon_merge(f, t);
    return;
  }
}

/* Handles the REFUSED `m`. */
void flush_layers_on_refused(
  struct flush *f, const struct neap_msg *m, const struct neap_flush_control_hdr *hdr)
{
  char reason[NEAP_EVENT_TEXT];
  struct neap_text text = neap_text_of(reason, sizeof reason);
  struct flush_peer *p = neap_peer_state(&f->layer, m->from);
  p->refused = (struct flush_view_id){hdr->creator, hdr->view, true};
  neap_text_add_printable(&text, m->body, m->len);
  /* The sender has refused the first part's layers. It may well fit the other parts. */
  if (!f->merge_rank) keep_apart(f, m->from, reason);
  if (f->phase == FLUSH_FETCHING) follow_refusal(f, f->next);
  if (f->phase == FLUSH_READY) follow_refusal(f, f->pending);
}

static void leave(struct flush *f, const char *reason)
{
  /* An event has less room than the log, and the warning adds a prefix. */
  size_t len = strlen(f->layer.name) + sizeof ": leaving: " REFUSAL ": " + strlen(reason);
  struct neap_text text = neap_text_of(f->failure, sizeof f->failure);
  if (len <= sizeof f->failure || !f->installed)
    neap_text_add(&text, REFUSAL ": %s", reason);
  else
    neap_text_add(&text, REFUSAL "; the log record layers_refused has the reason");
  if (f->installed) neap_warn(&f->layer, NULL, "leaving: %s", f->failure);
  send_refused(f, reason);
  flush_transition_free(f->next);
  f->next = NULL;
  f->phase = FLUSH_LEAVING;
  neap_event_down(&f->layer, &NEAP_EVENT(disconnect));
}

/* Reports the departure as a failure, or makes a joiner look for another group. */
static void report_departure(struct flush *f)
{
  struct neap_join_refusals *refusals = &f->layer.stack->owner->join.refusals;
  bool retries = !f->installed && refusals->count < NEAP_JOIN_REFUSALS_MAX;
  struct neap_event event =
    retries ? NEAP_EVENT(rejoin) : NEAP_EVENT(connect_failed, .code = NEAP_REFUSED);
  memcpy(retries ? event.rejoin.reason : event.connect_failed.reason, f->failure, NEAP_EVENT_TEXT);
  if (retries) {
    refusals->coordinators[refusals->count++] = f->layer.view->members[0]->addr;
    memcpy(refusals->reason, f->failure, NEAP_EVENT_TEXT);
  }
  neap_event_up(&f->layer, &event);
}

/* The multicasts of the last view cannot be confirmed. */
static enum neap_verdict on_event_while_leaving(struct flush *f, const struct neap_event *event)
{
  if (event->kind == NEAP_EVENT_DISCONNECTED || event->kind == NEAP_EVENT_REJOIN)
    report_departure(f);
  else if (event->kind == NEAP_EVENT_FLUSH_SENT)
    neap_event_down(&f->layer, &NEAP_EVENT(rsvp_done, .request_id = event->flush_sent.request_id));
  else
    return NEAP_PASS;
  return NEAP_STOP;
}

/* ---- Quiescing ---- */

static void send_quiesced(struct flush *f, struct neap_peer *to)
{
  struct neap_flush_control_hdr hdr = {.type = NEAP_FLUSH_QUIESCED};
  neap_pass_down_msg(&f->layer, flush_control_new(f, to, f->layer.view, hdr));
}

/* Unicasts QUIESCED to all members if that is due. Repeating it is harmless. */
void flush_layers_send_quiesced(struct flush *f)
{
  if (!f->is_quiesced || !f->changes_layers || f->phase < FLUSH_FETCHING || f->phase > FLUSH_READY)
    return;
  for (uint32_t i = 0; i < f->layer.view->count; i++) send_quiesced(f, f->layer.view->members[i]);
}

/* Returns true if READY must wait for QUIESCED from `member`. A member that has abandoned a merge
 * waits for itself until the next view. */
bool flush_layers_await(const struct flush *f, const struct neap_peer *member)
{
  const struct flush_peer *p = neap_peer_state_find(&f->layer, member);
  if (member->self && has_refused(f, member)) return true;
  return f->changes_layers && !(p && flush_same_view(p->quiesced, f->reported));
}

static void block_unicasts(struct flush *f, struct neap_peer *member)
{
  ((struct flush_peer *)neap_peer_state(&f->layer, member))->blocked_peer = member;
  neap_gate_set_limit(
    &f->layer, member, UINT64_MAX, neap_gate_admitted(&f->layer, member).messages);
}

/* Prepares for the layers of f->next. Returns false if this member refuses them. */
bool flush_layers_prepare(struct flush *f)
{
  struct neap_layouts *layouts = layouts_of(f);
  const struct neap_view *view = f->next->view;
  char text[REASON_SIZE];
  struct neap_text reason = neap_text_of(text, sizeof text);
  const struct neap_layout *layout = &f->next->layout;
  bool is_merging = is_in_later_part(f, f->next);
  f->changes_layers = choose_layout(f->next);
  /* The text is empty if no valid annotation has described the layers. */
  if (*layout->text && neap_layout_prepare(f->layer.stack, layout, NULL, &reason) < 0) {
    if (is_merging)
      refuse_merge(f, text);
    else
      leave(f, text);
    return false;
  }
  /* A part that may yet abandon the merge must go on reporting its own layout. */
  if (!is_merging && neap_layout_compare(layout, &layouts->newest) > 0) layouts->newest = *layout;
  follow_refusal(f, f->next);
  if (!f->changes_layers) return true;
  for (uint32_t i = 0; i < view->count; i++) block_unicasts(f, view->members[i]);
  if (f->is_quiesced)
    flush_layers_send_quiesced(f);
  else
    neap_query_up(&f->layer, &NEAP_EVENT(quiesce));
  return true;
}

/* Allows unicasts again at the end of a flush. */
void flush_layers_unblock(struct flush *f)
{
  struct flush_peer *p;
  neap_each_peer (&f->layer, p) {
    if (p->blocked_peer) neap_gate_clear_limit(&f->layer, p->blocked_peer);
    p->blocked_peer = NULL;
  }
  f->is_quiesced = f->changes_layers = false;
}

/* ---- Changing the layers ---- */

static void install(struct flush *f, bool changed)
{
  f->layer.stack->owner->join.refusals.count = 0;
  neap_event_down(&f->layer,
    &NEAP_EVENT(layout_applied, .view = neap_view_ref(f->pending->view), .changed = changed));
  flush_install_pending(f);
}

static void apply(struct neap_layer *layer)
{
  struct flush *f = (struct flush *)layer;
  char text[REASON_SIZE];
  struct neap_text reason = neap_text_of(text, sizeof text);
  if (neap_layout_apply(layer->stack, &f->pending->layout, &reason) < 0) {
    leave(f, text);
    return;
  }
  f->version = version_of(&f->pending->layout);
  neap_cork_above(&f->layer);
  install(f, true);
}

/* Applies the layers of the pending view and then calls flush_install_pending(), possibly after the
 * current handler has returned. If that fails, this member leaves. */
void flush_layers_install(struct flush *f)
{
  struct neap_layouts *layouts = layouts_of(f);
  const struct neap_layout *layout = &f->pending->layout;
  if (neap_layout_compare(layout, &layouts->newest) > 0) layouts->newest = *layout;
  if (neap_layout_compare(layout, &layouts->applied) > 0)
    neap_layer_after_sweep(&f->layer, apply);
  else
    install(f, false);
}

/* ---- Versions of messages ---- */

static uint32_t version_of_msg(const struct flush *f, const struct neap_msg *m)
{
  const struct neap_flush_version_hdr *hdr = neap_flush_version_hdr_get(m, &f->layer);
  return hdr ? hdr->version : 0;
}

/* Returns true if the unicast `m`, which a layer below has stored, is going to be dropped here. */
bool flush_layers_will_drop(const struct flush *f, const struct neap_msg *m)
{
  uint32_t version = version_of_msg(f, m);
  return f->installed && version != f->version &&
         !(f->pending && version == version_of(&f->pending->layout));
}

/* Appends a unicast or an unreliable multicast to `out`, or drops it if its sender had another
 * version of the layers. Also drops a multicast whose sender is only in a proposed view. Takes
 * ownership of `m`. */
void flush_layers_pass_up(struct flush *f, struct neap_msg *m, struct neap_batch *out)
{
  if (version_of_msg(f, m) != f->version) {
    f->dropped_other_layers++;
  } else if (!m->to && !neap_in_view(f->installed, m->from)) {
    f->dropped_unreliable++;
  } else {
    neap_batch_push(out, m);
    return;
  }
  neap_drop_msg(&f->layer, m);
}

/* ---- Handlers ---- */

void flush_layers_open(struct flush *f)
{
  f->version = version_of(&layouts_of(f)->applied);
  /* The first view may change the layers, and no flush precedes what they send until then. */
  neap_cork_above(&f->layer);
}

/* Handles the events that concern changes of layers, and passes all others. */
enum neap_verdict flush_layers_event(struct flush *f, const struct neap_event *event, bool up)
{
  switch (event->kind) {
  case NEAP_EVENT_QUIESCE:
    if (!event->answered || f->is_quiesced) return NEAP_STOP;
    f->is_quiesced = true;
    flush_layers_send_quiesced(f);
    return NEAP_STOP;
  case NEAP_EVENT_CONNECTION_RESET:
    flush_layers_send_quiesced(f);
    return NEAP_PASS;
  default:
    return f->phase == FLUSH_LEAVING && up ? on_event_while_leaving(f, event) : NEAP_PASS;
  }
}
