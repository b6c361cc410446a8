/* Decides whether this member was running at a group-wide apply of a stack file.
 *
 * An apply reaches only the members that had joined when it was made. A member that has voted on it
 * had, and one that learns of it during its first join had not. A member that learns of it in a
 * merge or a rejoin compares the age of the apply with the time since its own join. Both are
 * durations, so the hosts' clocks need not agree. The error is the delay of a message.
 *
 * At each view, a member sends the ages that it knows to the members that are new to it, whether or
 * not those applies have reached it. The body of AGES repeats: u32 id, clong age in nanoseconds.
 *
 * The settings can overtake AGES, and members of 0.4 send none. Until it has the age, a member
 * guesses that it was running if it has been in a view with others before. */

#include "layers/settings/settings.h"

#include "base/minmax.h"

#include <string.h>

/* Ages in one message: that of the latest apply, and of earlier ones that an undo can bring back.
 * The value is a guess. */
enum { MAX_AGES = 32, MAX_AGE_BYTES = 13 };

/* Returns the record of an apply, or NULL. */
static struct neap_apply *find_apply(struct neap_applies *applies, uint32_t id)
{
  for (uint32_t i = 0; i < applies->count; i++)
    if (applies->records[i].id == id) return &applies->records[i];
  return NULL;
}

/* Appends a record. If the list is full, it replaces the last one. */
static struct neap_apply *add_apply(struct neap_applies *applies, uint32_t id)
{
  if (applies->count < NEAP_APPLIES_MAX) applies->count++;
  struct neap_apply *apply = &applies->records[applies->count - 1];
  *apply = (struct neap_apply){.id = id, .is_guess = applies->has_joined};
  return apply;
}

/* Returns what this member knows of an apply. One that it has not heard of has not reached it. */
struct neap_apply settings_get_apply(const struct settings *s, uint32_t id)
{
  struct neap_applies *applies = settings_applies(s);
  const struct neap_apply *found = find_apply(applies, id);
  struct neap_apply apply = found ? *found : (struct neap_apply){.id = id};
  if (id != applies->voted_id) return apply;
  apply.was_running = apply.has_voted = true;
  apply.is_guess = false;
  return apply;
}

/* Call this for each apply in a table that is about to be adopted. `is_new` means that this member
 * sees its commit, and `may_have_missed` that the member may have been cut off from it. */
void settings_record_apply(struct settings *s, uint32_t id, bool is_new, bool may_have_missed)
{
  struct neap_applies *applies = settings_applies(s);
  struct neap_apply *record = find_apply(applies, id);
  if (!record) {
    record = add_apply(applies, id);
    bool is_merging = s->layer.view && s->layer.view->merged;
    bool has_met_others = applies->shared_views > (is_merging ? 1 : 0);
    record->was_running = record->is_guess && may_have_missed && has_met_others;
  }
  struct neap_apply apply = settings_get_apply(s, id);
  if (is_new) {
    apply.has_time = true;
    apply.time = (int64_t)neap_now(&s->layer);
  }
  memmove(
    applies->records + 1, applies->records, (size_t)(record - applies->records) * sizeof apply);
  applies->records[0] = apply;
}

/* Sends AGES to `to`, if it can read them and there are any. */
void settings_send_ages(struct settings *s, struct neap_peer *to)
{
  const struct neap_applies *applies = settings_applies(s);
  if (to->self || neap_addr_feature_level(&to->addr) < NEAP_LEVEL_APPLY_AGES) return;
  uint8_t bytes[MAX_AGES * MAX_AGE_BYTES];
  struct neap_writer w = {bytes, bytes + sizeof bytes, false};
  uint64_t room = neap_min(MAX_AGES, s->max_payload / MAX_AGE_BYTES);
  for (uint32_t i = 0; i < applies->count && room; i++) {
    if (!applies->records[i].has_time) continue;
    neap_write_u32(&w, applies->records[i].id);
    neap_write_clong(&w, neap_now(&s->layer) - (uint64_t)applies->records[i].time);
    room--;
  }
  struct neap_slice body = {bytes, neap_written(&w, bytes)};
  if (body.len)
    settings_send(s, to, &(struct neap_settings_ext_hdr){.type = NEAP_SETTINGS_AGES}, body);
}

/* Call this for each view, before the settings are exchanged. */
void settings_applies_on_view(struct settings *s)
{
  const struct neap_view *view = s->layer.view;
  if (view->count > 1) settings_applies(s)->shared_views++;
  for (uint32_t i = 0; i < view->joined_count; i++)
    if (!neap_is_reunited(view, view->joined[i])) settings_send_ages(s, view->joined[i]);
  for (uint32_t i = 0; i < view->reunited_count; i++) settings_send_ages(s, view->reunited[i]);
}

/* Handles AGES, which can arrive before the view that has its sender. */
void settings_on_ages(struct settings *s, struct neap_slice body)
{
  struct neap_applies *applies = settings_applies(s);
  struct neap_reader r = neap_reader_of(body.at, body.len);
  while (neap_reader_remaining(&r)) {
    uint32_t id = neap_read_u32(&r);
    uint64_t age = neap_read_clong(&r);
    if (r.fault || age > INT64_MAX) {
      s->malformed++;
      return;
    }
    int64_t time = (int64_t)neap_now(&s->layer) - (int64_t)age;
    struct neap_apply *apply = find_apply(applies, id);
    if (!apply) apply = add_apply(applies, id);
    /* Each delay makes an apply seem more recent, so the earliest time is the best. */
    if (!apply->has_time || time < apply->time) apply->time = time;
    apply->has_time = true;
    if (!apply->is_guess) continue;
    bool guessed = apply->was_running;
    apply->was_running = time >= (int64_t)applies->joined_at;
    apply->is_guess = false;
    if (apply->was_running != guessed) settings_revise_apply(s, id);
  }
}
