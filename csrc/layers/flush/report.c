/* Reports, and what follows from a complete set of them: the cut and the next view.
 *
 * The body of a REPORT is:
 *
 *     installed view    flag; if 1, addr of the creator and clong number
 *     pending view      the same
 *     merge rank        clong
 *     counts            u16 n; for each of the n members of the installed view, a clong: the number
 *                       of its multicasts that the reporting member has stored without a gap
 *     annotations       u16 n; n times a cint topic, a cint length and that many bytes
 *
 * Other layers extend the report through annotations. Any bytes after them are ignored.
 *
 * All members see the same reports for a proposed view, so they derive the same parts and
 * annotations, and the members of one part derive the same cut. */

#include <string.h>

#include "base/alloc.h"
#include "layers/flush/flush.h"

/* Upper bounds on the encoded size of a clong, and of the fields that precede the counts. */
enum { CLONG_MAX = 9, PREFIX_MAX = 128 };

/* ---- Encoding and decoding ---- */

static void write_view_id(struct neap_writer *w, const struct neap_view *view)
{
  neap_write_u8(w, view != NULL);
  if (view) neap_write_view_id(w, &view->creator, view->number);
}

static struct flush_view_id read_view_id(struct neap_reader *r)
{
  struct flush_view_id id = {.is_set = neap_read_u8(r)};
  if (!id.is_set) return id;
  neap_read_addr(r, &id.creator);
  id.number = neap_read_clong(r);
  return id;
}

static void write_counts(struct neap_writer *w, const struct flush *f)
{
  uint32_t count = f->installed ? f->installed->count : 0;
  neap_write_u16(w, (uint16_t)count);
  /* This member's last multicasts may still be on their way back up. They precede the report. */
  for (uint32_t i = 0; i < count; i++)
    neap_write_clong(w, f->installed->members[i]->self ? f->sent : f->streams[i].stored);
}

/* Returns this member's REPORT for the proposed view, owned by the caller. */
struct neap_msg *flush_report_new(struct flush *f)
{
  uint32_t size = PREFIX_MAX + NEAP_MEMBERS_MAX * CLONG_MAX;
  uint16_t annotation_count = 0;
  for (unsigned i = 0; i < FLUSH_MAX_ANNOTATIONS; i++) {
    if (!f->annotations[i].msg) continue;
    size += 2 * CLONG_MAX + f->annotations[i].msg->len;
    annotation_count++;
  }
  struct neap_slab *slab = neap_slab_new(neap_world_of(&f->layer), size);
  struct neap_writer w = {slab->at, slab->at + size, false};
  write_view_id(&w, f->installed);
  write_view_id(&w, f->pending ? f->pending->view : NULL);
  neap_write_clong(&w, f->merge_rank);
  write_counts(&w, f);
  neap_write_u16(&w, annotation_count);
  for (unsigned i = 0; i < FLUSH_MAX_ANNOTATIONS; i++) {
    const struct flush_annotation *a = &f->annotations[i];
    if (!a->msg) continue;
    neap_write_cint(&w, a->topic);
    neap_write_cint(&w, a->msg->len);
    neap_write_bytes(&w, a->msg->body, a->msg->len);
  }
  struct neap_msg *m = flush_control_new(
    f, NULL, f->layer.view, (struct neap_flush_control_hdr){.type = NEAP_FLUSH_REPORT});
  neap_msg_init_body(m, slab->at, neap_written(&w, slab->at));
  neap_slab_free(neap_world_of(&f->layer), slab);
  return m;
}

static struct neap_slice read_annotation(struct neap_reader *r, uint32_t *topic)
{
  *topic = neap_read_cint(r);
  uint32_t len = neap_read_cint(r);
  return neap_read_slice(r, len);
}

/* Returns the decoded REPORT `m`, to be released with free(), or NULL if it is malformed. */
struct flush_report *flush_report_decode(
  const struct neap_msg *m, const struct neap_flush_control_hdr *hdr)
{
  if (!m->len) return NULL;
  struct flush_report *report = neap_malloc(sizeof *report + m->len);
  memcpy(report->body, m->body, m->len);
  struct neap_reader r = neap_reader_of(report->body, m->len);
  report->proposed = (struct flush_view_id){hdr->creator, hdr->view, true};
  report->installed = read_view_id(&r);
  report->pending = read_view_id(&r);
  report->merge_rank = neap_read_clong(&r);

  report->sender_count = neap_read_u16(&r);
  const uint8_t *start = r.at;
  for (uint32_t i = 0; i < report->sender_count && !r.fault; i++) neap_read_clong(&r);
  report->counts = (struct neap_slice){start, (uint32_t)(r.at - start)};

  uint32_t annotation_count = neap_read_u16(&r), topic;
  bool is_valid = annotation_count <= FLUSH_MAX_ANNOTATIONS;
  start = r.at;
  for (uint32_t i = 0; i < annotation_count && is_valid; i++)
    is_valid = read_annotation(&r, &topic).len <= FLUSH_MAX_ANNOTATION_BYTES;
  report->annotations = (struct neap_slice){start, (uint32_t)(r.at - start)};

  if (is_valid && !r.fault) return report;
  free(report);
  return NULL;
}

/* Returns a member's report for the proposed view, or NULL if it has not arrived. */
const struct flush_report *flush_report_of(const struct flush *f, const struct neap_peer *member)
{
  const struct flush_peer *p = neap_peer_state_find(&f->layer, member);
  if (!p || !p->report) return NULL;
  return flush_same_view(p->report->proposed, flush_view_id_of(f->layer.view)) ? p->report : NULL;
}

/* Returns true if a member reports that it has installed `view`. All reports must have arrived. */
bool flush_is_installed_by_any(const struct flush *f, struct flush_view_id view)
{
  for (uint32_t i = 0; view.is_set && i < f->layer.view->count; i++)
    if (flush_same_view(flush_report_of(f, f->layer.view->members[i])->installed, view))
      return true;
  return false;
}

/* ---- The next view ---- */

/* Where a member of the proposed view comes from. */
struct origin {
  struct neap_peer *member;
  const struct flush_report *report;
  /* The member's installed view, or its pending view if another member has installed that. Not set
   * for a joiner. */
  struct flush_view_id view;
  bool has_part; /* Used while the parts are formed. */
};

/* Raises the cut to the counts that a member of the local part has reported. */
static void raise_cut(
  const struct flush *f, struct flush_cut_entry *cut, const struct origin *origin)
{
  const struct flush_report *report = origin->report;
  /* A member that installs the view only now has delivered nothing in it. */
  if (!flush_same_view(report->installed, origin->view)) return;
  struct neap_reader r = neap_reader_of(report->counts.at, report->counts.len);
  for (uint32_t i = 0; i < report->sender_count && i < f->installed->count; i++) {
    uint64_t count = neap_read_clong(&r);
    if (count > cut[i].count) cut[i] = (struct flush_cut_entry){count, origin->member, 0};
  }
}

/* Returns the member with the best merge rank that has no part yet, or NULL. Skips joiners. */
static const struct origin *find_best_without_part(const struct origin *origins, uint32_t count)
{
  const struct origin *best = NULL;
  for (const struct origin *o = origins; o < origins + count; o++)
    if (o->view.is_set && !o->has_part &&
        (!best || o->report->merge_rank < best->report->merge_rank))
      best = o;
  return best;
}

/* Turns `view` into a merge view. Members that come from the same view form a part. Joiners have no
 * state to reconcile, and are listed at the end of the first part. */
static void add_parts(struct neap_view *view, struct origin *origins)
{
  struct neap_peer *members[NEAP_MEMBERS_MAX];
  const struct origin *best;
  neap_view_set_merged(view);
  while ((best = find_best_without_part(origins, view->count))) {
    uint32_t count = 0;
    for (struct origin *o = origins; o < origins + view->count; o++) {
      if (!flush_same_view(o->view, best->view)) continue;
      members[count++] = o->member;
      o->has_part = true;
    }
    for (struct origin *o = origins; !view->part_count && o < origins + view->count; o++)
      if (!o->view.is_set) members[count++] = o->member;
    neap_view_add_part(view, members, count);
  }
  /* Joiners count as reunited only for the members outside the first part. */
  struct flush_view_id own = origins[neap_rank(view, view->stack->self)].view;
  struct flush_view_id first = origins[neap_rank(view, view->parts[0].members[0])].view;
  for (struct origin *o = origins; o < origins + view->count; o++)
    if (!flush_same_view(o->view.is_set ? o->view : first, own))
      view->reunited[view->reunited_count++] = o->member;
}

static void add_annotations(struct neap_view *view, const struct origin *origin)
{
  struct neap_slice all = origin->report->annotations;
  struct neap_reader r = neap_reader_of(all.at, all.len);
  while (neap_reader_remaining(&r)) {
    uint32_t topic;
    struct neap_slice data = read_annotation(&r, &topic);
    neap_view_annotate(view, origin->member, topic, data);
  }
}

/* Computes the step to the proposed view, owned by the caller. All reports must have arrived. */
struct flush_transition *flush_transition_new(const struct flush *f)
{
  const struct neap_view *proposed = f->layer.view;
  uint32_t sender_count = f->installed ? f->installed->count : 0;
  struct flush_transition *t = neap_calloc(1, sizeof *t + sender_count * sizeof t->cut[0]);
  struct origin *origins = neap_calloc(proposed->count, sizeof *origins);
  struct neap_view *view = neap_view_new(proposed->stack, &proposed->creator, proposed->number,
    proposed->members, proposed->count, f->installed);
  view->transitional = neap_calloc(view->count, sizeof view->transitional[0]);
  t->view = view;

  bool is_merge = false;
  for (uint32_t i = 0; i < view->count; i++) {
    struct origin *o = &origins[i];
    o->member = view->members[i];
    o->report = flush_report_of(f, o->member);
    o->view =
      flush_is_installed_by_any(f, o->report->pending) ? o->report->pending : o->report->installed;
    if (o->member->self) o->view = flush_view_id_of(f->installed);
    bool is_transitional = flush_same_view(o->view, flush_view_id_of(f->installed));
    if (is_transitional) raise_cut(f, t->cut, o);
    if (is_transitional || o->member->self)
      view->transitional[view->transitional_count++] = o->member;
    /* A joiner has nothing to merge, so its first view is a regular one. */
    is_merge |= f->installed && o->view.is_set && !is_transitional;
  }
  const struct origin *first = find_best_without_part(origins, view->count);
  for (uint32_t i = 0; i < view->count; i++)
    t->in_first_part[i] = !first || flush_same_view(origins[i].view, first->view);
  if (is_merge) add_parts(view, origins);
  for (uint32_t i = view->count; i--;) add_annotations(view, &origins[i]);
  free(origins);
  return t;
}

/* Frees a transition. Accepts NULL. */
void flush_transition_free(struct flush_transition *transition)
{
  if (!transition) return;
  neap_view_unref(transition->view);
  free(transition);
}
