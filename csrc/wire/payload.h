/* Payloads of protocol messages, in the JGroups 5 format.
 *
 * Most payloads are declared as field lists and use the header codec (schema/header.h). Decoded
 * slices and iterators borrow the message body. Nothing here allocates.
 *
 *     ping     i32 count, discovery records       neap_records_of, neap_write_record
 *     gms      view and digest; join response     neap_view_digest_read, neap_join_rsp_read
 *     nakack   object holding a seqno list        reliable/seqno_list.h
 *     stable   object holding a digest            neap_object_of */

#ifndef NEAP_WIRE_PAYLOAD_H
#define NEAP_WIRE_PAYLOAD_H

#include "core/digest.h"
#include "schema/protocols.h"
#include "core/msg.h"
#include "wire/object.h"

/* ---- discovery ---- */

struct neap_records {
  struct neap_reader r; /* r.fault is set if the payload is malformed. */
  int32_t left;
};

/* Returns an iterator over the records in the body of a discovery message. */
struct neap_records neap_records_of(struct neap_slice body);

/* Decodes the next record. Returns false at the end of the list or if it is malformed. */
bool neap_records_next(struct neap_records *it, struct neap_ping_record *record);

/* Encodes one discovery record. The caller writes the i32 count before the first. */
void neap_write_record(struct neap_writer *w, const struct neap_ping_record *record);

/* ---- views and digests ---- */

/* The parts of an encoded view (field type `view` in schema/header.h). */
#define NEAP_VIEW_PARTS(FIELD, WHEN)                                                               \
  FIELD(addr, creator, "member that created the view")                                             \
  FIELD(clong, number, "view number, which increases with each view")                              \
  FIELD(addrs, members, "members by rank; the first is the coordinator")
NEAP_HEADER(neap_view_parts, NEAP_VIEW_PARTS)

/* The parts of an encoded MergeView (field type `merge_view` in schema/header.h). */
#define NEAP_MERGE_VIEW_PARTS(FIELD, WHEN)                                                         \
  FIELD(addr, creator, "the merge leader")                                                         \
  FIELD(clong, number, "view number, higher than that of every subgroup")                          \
  FIELD(addrs, members, "members of all subgroups")                                                \
  FIELD(subviews, parts, "the views that were merged")
NEAP_HEADER(neap_merge_view_parts, NEAP_MERGE_VIEW_PARTS)

/* Contents of a `delta_view` field, which describes a view relative to the previous one. */
#define NEAP_DELTA_VIEW_PARTS(FIELD, WHEN)                                                         \
  FIELD(addr, creator, "member that created the new view")                                         \
  FIELD(clong, number, "number of the new view")                                                   \
  FIELD(addr, old_creator, "creator of the previous view")                                         \
  FIELD(clong, old_number, "number of the previous view")                                          \
  FIELD(addrs, left, "members that left")                                                          \
  FIELD(addrs, joined, "members that joined")
NEAP_HEADER(neap_delta_view_parts, NEAP_DELTA_VIEW_PARTS)

/* Payload of the gms messages VIEW, MERGE_RSP, INSTALL_MERGE, DIGEST_RSP and INSTALL_DIGEST. `bits`
 * is a combination of the NEAP_VD_ flags. */
#define NEAP_VIEW_DIGEST(FIELD, WHEN)                                                              \
  FIELD(i16, bits, "1 view, 2 digest, 4 merge view, 8 delta view, 16 digest with members")         \
  WHEN(view, view, bits, NEAP_IN(1, 3, 17, 19), "full view")                                       \
  WHEN(merge_view, merge_view, bits, NEAP_IN(5, 7, 21, 23), "view that results from a merge")      \
  WHEN(delta_view, delta_view, bits, NEAP_IN(9, 11, 25, 27), "changes since the previous view")    \
  WHEN(seq2s, pairs, bits, NEAP_IN(3, 7, 11), "digest of the view's members")                      \
  WHEN(digest, digest, bits, NEAP_IN(18, 19, 23, 27), "digest with its own member list")
NEAP_HEADER(neap_view_digest, NEAP_VIEW_DIGEST)

enum {
  NEAP_VD_VIEW = 1,
  NEAP_VD_DIGEST = 2,
  NEAP_VD_MERGE = 4,
  NEAP_VD_DELTA = 8,
  NEAP_VD_MEMBERS = 16,
};

/* Payload of a join response. On the wire it follows a presence flag that is always 1. Only
 * JGroups sends a merge view, when it answers a repeated request after a merge (JGRP-3033). */
#define NEAP_JOIN_RSP(FIELD, WHEN)                                                                 \
  FIELD(i8, bits, "1 view, 2 digest, 4 failure, 8 merge view")                                     \
  WHEN(view, view, bits, NEAP_BITS(1), "first view of the joiner")                                 \
  WHEN(merge_view, merge_view, bits, NEAP_BITS(8), "the same, if it results from a merge")         \
  WHEN(seq2s, pairs, bits, NEAP_BITS(2), "digest of the view's members")                           \
  WHEN(utf, failure, bits, NEAP_BITS(4), "reason why the join was refused")
NEAP_HEADER(neap_join_rsp, NEAP_JOIN_RSP)

enum { NEAP_JOIN_VIEW = 1, NEAP_JOIN_DIGEST = 2, NEAP_JOIN_FAILURE = 4 };

/* Each of these functions decodes a whole slice into the corresponding struct. If the slice is
 * malformed or has trailing bytes, the function zeroes the struct and returns false. */
bool neap_view_parts_read(struct neap_slice slice, struct neap_view_parts *parts);
bool neap_merge_view_parts_read(struct neap_slice slice, struct neap_merge_view_parts *parts);
bool neap_delta_view_parts_read(struct neap_slice slice, struct neap_delta_view_parts *parts);
bool neap_view_digest_read(struct neap_slice body, struct neap_view_digest *payload);
bool neap_join_rsp_read(struct neap_slice body, struct neap_join_rsp *payload);

/* Iterator over the subgroups of a merge view. */
struct neap_subviews {
  struct neap_reader r;
  int left;
  struct neap_slice members; /* Members of the merged view, which subgroups refer to by index. */
};

/* One subgroup of a merge view: its view id and an iterator over its members. */
struct neap_subview {
  struct neap_addr creator;
  uint64_t number;
  int count; /* Members not yet returned by neap_subview_member. */
  struct neap_reader r;
  struct neap_slice all;
};

/* Returns an iterator over the subgroups of `view`. */
struct neap_subviews neap_subviews_of(const struct neap_merge_view_parts *view);

/* Decodes the next subgroup. Returns false at the end of the list or if it is malformed. */
bool neap_subviews_next(struct neap_subviews *it, struct neap_subview *part);

/* Decodes the next member of a subgroup. Returns false at the end of the list or if it is
 * malformed. A member may be encoded as an index into the merge view's member list; if that index
 * is out of range, `*member` is the null address. */
bool neap_subview_member(struct neap_subview *part, struct neap_addr *member);

/* Encodes the payload of a VIEW message with a full view. `digest` may be NULL. Its addresses are
 * omitted if they equal the members of the view, in order. */
void neap_write_view_digest(
  struct neap_writer *w, const struct neap_view *view, const struct neap_digest *digest);

/* Encodes a view-and-digest payload from already encoded parts. Unlike neap_write_view_digest(), it
 * can write merge views and delta views. */
void neap_view_digest_write(struct neap_writer *w, const struct neap_view_digest *payload);

/* Encodes a successful join response. `digest` must list the members of `view`, in order. */
void neap_write_join_accepted(
  struct neap_writer *w, const struct neap_view *view, const struct neap_digest *digest);

/* Encodes a join response that refuses the join for `reason`. */
void neap_write_join_refused(struct neap_writer *w, const char *reason);

/* ---- objects ---- */

/* Stores the class id and borrowed content of an object message. Returns false if `m` is not an
 * object message or the object is null. */
bool neap_object_of(const struct neap_msg *m, uint16_t *class, struct neap_slice *content);

#endif
