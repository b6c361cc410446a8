/* The label of an installation, which is the end of its cluster name: "shop@staging".
 *
 * Whatever separates clusters therefore separates installations, and JGroups members need nothing
 * but the whole name. These functions only explain a mismatch. */

#ifndef NEAP_WIRE_LABEL_H
#define NEAP_WIRE_LABEL_H

#include "core/layer.h"

/* Returns true if two different cluster names are equal apart from their labels, if any. */
bool neap_label_differs(struct neap_slice own, struct neap_slice other);

/* Warns that packets from `from` have the label of the cluster name `other`, which is untrusted.
 * The caller limits the rate. */
void neap_label_warn(
  struct neap_layer *layer, struct neap_slice other, const struct neap_addr *from);

#endif
