/* Recognizes and reports another installation of the same group; see label.h. */

#include "wire/label.h"

#include "base/text.h"

/* Returns the length of the group's name, which ends at the last @. */
static uint32_t group_len(struct neap_slice cluster)
{
  const uint8_t *separator = cluster.len ? memrchr(cluster.at, '@', cluster.len) : NULL;
  return separator ? (uint32_t)(separator - cluster.at) : cluster.len;
}

bool neap_label_differs(struct neap_slice own, struct neap_slice other)
{
  uint32_t len = group_len(own);
  return len && len == group_len(other) && !memcmp(own.at, other.at, len);
}

static const char *describe(struct neap_slice cluster, char buffer[NEAP_NAME_MAX + 8])
{
  struct neap_text text = neap_text_of(buffer, NEAP_NAME_MAX + 8);
  uint32_t start = group_len(cluster) + 1;
  if (start > cluster.len) return "no label";
  neap_text_add(&text, "label '");
  for (uint32_t i = start; i < cluster.len && i < NEAP_NAME_MAX; i++)
    neap_text_add(&text, "%c", cluster.at[i] >= ' ' && cluster.at[i] <= '~' ? cluster.at[i] : '?');
  neap_text_add(&text, "'");
  return buffer;
}

void neap_label_warn(
  struct neap_layer *layer, struct neap_slice other, const struct neap_addr *from)
{
  char addr[NEAP_ADDR_TEXT], theirs[NEAP_NAME_MAX + 8], ours[NEAP_NAME_MAX + 8];
  const char *cluster = layer->stack->cluster;
  neap_warn(layer, NULL,
    "ignoring another installation at %s: it has %s and this member has %s (NEAP_CLUSTER_LABEL)",
    neap_addr_text(from, addr), describe(other, theirs),
    describe((struct neap_slice){(const uint8_t *)cluster, (uint32_t)strlen(cluster)}, ours));
}
