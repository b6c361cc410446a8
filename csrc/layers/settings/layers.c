/* Group-wide changes of layers: the agreement. flush/layers.c makes the change.
 *
 * The coordinator applies the requested edit to its layout (config/layout.h) and proposes the
 * result in an ordinary round, together with the settings table. A member votes for it if it can
 * build the stack. COMMIT only records the layout, and the coordinator then requests a flush:
 *
 *     PREPARE, VOTE, COMMIT, (flush: REPORT, READY, change the layers), DONE, RESULT
 *
 * A member sends DONE when it has applied the layout. A successful result therefore means that all
 * members have the new layers, and the next round finds them in place.
 *
 * A layout spreads through the reports of every flush, not through STATUS and TABLE. The
 * coordinator has the newest one once the flush of its view has ended, and starts no edit before.
 * The same flush tells a requester whose coordinator has crashed whether its edit was committed.
 *
 * A request can also change parameters of the layers that stay. Members set these at COMMIT, so the
 * stack must be valid with either part alone as well as with both.
 *
 * The group settings of a layer end when it is removed or replaced.
 *
 * After a merge, the flush gives all members the first part's layers. Its reports therefore also
 * carry the tables, so that the same part's parameters win at the same point, whoever crashes. The
 * annotation is: clong epoch, addr creator, addr requester, cint request id, and the text. */

#include "layers/settings/settings.h"

#include "core/guarantee.h"

#include <string.h>

/* Returns true if a flush that is running or requested may still change the layers. */
bool settings_layers_may_change(const struct settings *s)
{
  return s->unflushed || neap_layout_pending(settings_layouts(s));
}

/* Fills in all fields of `layout` but the text from the settings that are committed with it. */
void settings_label_layout(struct neap_layout *layout, const struct table *table)
{
  layout->epoch = table->epoch;
  layout->creator = table->creator;
  layout->requester = table->requester;
  layout->request_id = table->request_id;
  layout->undo = table->undo;
}

/* Fills in s->round.layout for `edits`, and completes s->round.table, which must have the version
 * and the requested settings. Returns 0, or a negative error code with text in `reason`. */
int settings_propose_edit(struct settings *s, const char *edits, struct neap_text *reason)
{
  struct table *table = &s->round.table;
  struct neap_layout *layout = &s->round.layout;
  settings_label_layout(layout, table);
  int code = neap_layout_edit(s->layer.stack, edits, layout, reason);
  if (code < 0) return code;
  settings_drop_ended(table->text, layout);
  bool fits = settings_make_room(s, table->text, 1 + strlen(layout->text));
  table->len = (uint32_t)strlen(table->text);
  if (fits) return 0;
  neap_text_add(reason, "the group settings and layers would exceed the packet size");
  return NEAP_TOO_BIG;
}

/* Sends DONE for the latest COMMIT of a layout if that layout has been applied. */
static void confirm(struct settings *s)
{
  struct neap_peer *coordinator = s->layer.view->members[0];
  struct neap_settings_ext_hdr done = {.type = NEAP_SETTINGS_DONE, .round = s->unconfirmed.round};
  if (!done.round || neap_layout_pending(settings_layouts(s))) return;
  s->unconfirmed.round = 0;
  if (!neap_addr_equal(&coordinator->addr, &s->unconfirmed.coordinator)) return;
  if (coordinator->self)
    settings_on_done(s, coordinator, &done);
  else
    settings_send(s, coordinator, &done, (struct neap_slice){0});
}

/* Adopts the committed `table` and `layout` unless this member has newer ones. Once the layout is
 * applied, confirms `round` to the coordinator. */
void settings_commit_layout(
  struct settings *s, const struct table *table, const struct neap_layout *layout, uint64_t round)
{
  struct neap_layouts *layouts = settings_layouts(s);
  /* The flush can bring the layout, and TABLE the settings, before COMMIT arrives. */
  int order = neap_layout_compare(layout, &layouts->newest);
  if (order < 0) {
    s->stale++;
    return;
  }
  if (order > 0) {
    layouts->newest = *layout;
    /* One report with the layout is enough. If its creator crashes, a flush follows anyway. */
    if (neap_addr_equal(&layout->creator, &neap_self(&s->layer)->addr))
      neap_event_up(&s->layer, &NEAP_EVENT(flush_request));
  }
  if (settings_compare(table, &s->current) > 0) {
    /* The table drops the settings of the layers that are about to go. Restore none of them. */
    if (neap_layout_pending(layouts)) settings_drop_ended(s->current.text, layout);
    settings_adopt(s, table);
  }
  s->unconfirmed.round = round;
  s->unconfirmed.coordinator = layout->creator;
  confirm(s);
}

/* Completes this member's edits whose coordinator was replaced. */
static void resolve_orphaned_edits(struct settings *s)
{
  const struct neap_layout *applied = &settings_layouts(s)->applied;
  bool mine = neap_addr_equal(&applied->requester, &neap_self(&s->layer)->addr);
  for (struct local_request *r = s->requests; r < s->requests + SETTINGS_MAX_PENDING; r++) {
    if (!r->request_id || !r->is_edit) continue;
    if (mine && r->request_id == applied->request_id) r->epoch = applied->epoch;
    if (r->orphaned && !settings_layers_may_change(s)) settings_resolve_orphan(s, r);
  }
}

/* Puts the current table into this member's next flush reports, if the stack has a flush layer. */
void settings_annotate(struct settings *s)
{
  if (neap_find_provider(s->layer.stack->layers, s->layer.position, "sync") < 0) return;
  uint8_t bytes[sizeof s->current];
  struct neap_writer w = {bytes, bytes + sizeof bytes, false};
  neap_write_clong(&w, s->current.epoch);
  neap_write_addr(&w, &s->current.creator);
  neap_write_addr(&w, &s->current.requester);
  neap_write_cint(&w, s->current.request_id);
  neap_write_bytes(&w, s->current.text, s->current.len);
  struct neap_msg *m = neap_msg_new_bytes(s->layer.stack, bytes, neap_written(&w, bytes));
  neap_event_up(&s->layer, &NEAP_EVENT(annotate, .topic = NEAP_EXT_SETTINGS, .msg = m));
}

static bool read_annotation(const struct neap_annotation *a, struct table *table)
{
  struct neap_reader r = neap_reader_of(a->data, a->len);
  *table = (struct table){.epoch = neap_read_clong(&r)};
  neap_read_addr(&r, &table->creator);
  neap_read_addr(&r, &table->requester);
  table->request_id = neap_read_cint(&r);
  table->len = (uint32_t)neap_reader_remaining(&r);
  if (r.fault || table->len >= sizeof table->text) return false;
  memcpy(table->text, r.at, table->len);
  return settings_is_well_formed(table);
}

static bool is_in_first_part(const struct neap_view *view, const struct neap_peer *member)
{
  for (uint32_t i = 0; i < view->parts[0].count; i++)
    if (view->parts[0].members[i] == member) return true;
  return false;
}

/* Adopts the first part's newest table, under an epoch that no other part has reached. */
static void adopt_first_part(struct settings *s, const struct neap_view *view)
{
  struct table reported, first = {0}, newest = {0};
  for (const struct neap_annotation *a = view->annotations; a; a = a->next) {
    if (a->topic != NEAP_EXT_SETTINGS || !read_annotation(a, &reported)) continue;
    if (settings_compare(&reported, &newest) > 0) newest = reported;
    if (is_in_first_part(view, a->member) && settings_compare(&reported, &first) > 0)
      first = reported;
  }
  if (settings_compare(&newest, &first) > 0) {
    if (!first.epoch) first.requester = view->creator;
    first.epoch = newest.epoch + 1;
    first.creator = neap_layout_merge_id(view);
  }
  if (settings_compare(&first, &s->current) <= 0) return;
  /* Members can now have different tables. The coordinator picks one when it has their STATUS. */
  settings_keep_newest_key(s, &first, &s->current);
  settings_adopt(s, &first);
}

/* Handles the end of a flush. */
void settings_on_layout_applied(struct settings *s, const struct neap_layout_applied_event *event)
{
  if (event->view->part_count > 1 && settings_layouts(s)->applied.epoch)
    adopt_first_part(s, event->view);
  if (s->unflushed && neap_view_same_id(s->unflushed, event->view)) {
    neap_view_unref(s->unflushed);
    s->unflushed = NULL;
  }
  if (s->awaits_first_part && !s->unflushed) {
    s->awaits_first_part = false;
    if (s->is_coordinator) settings_request_statuses(s);
    settings_send_status(s);
  }
  if (event->changed || s->has_unapplied) settings_reapply(s);
  resolve_orphaned_edits(s);
  confirm(s);
  settings_process_queue(s);
}
