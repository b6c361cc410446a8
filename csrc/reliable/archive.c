/* Records that outlive their peers; see archive.h. */

#include "reliable/archive.h"

#include "base/alloc.h"

#include <string.h>

struct neap_archive_record {
  struct neap_archive_record *older;
  struct neap_addr addr;
  size_t size;
  uint8_t data[];
};

static void remove_record(struct neap_archive_record **link)
{
  struct neap_archive_record *record = *link;
  *link = record->older;
  free(record);
}

void neap_archive_put(
  struct neap_archive *archive, const struct neap_peer *peer, const void *data, size_t size)
{
  /* Remove the peer's earlier record or, if it has none and the archive is full, the oldest. */
  struct neap_archive_record **link = &archive->newest;
  for (unsigned count = 1; *link; link = &(*link)->older, count++) {
    if (count < NEAP_ARCHIVE_MAX && !neap_addr_equal(&(*link)->addr, &peer->addr)) continue;
    remove_record(link);
    break;
  }
  struct neap_archive_record *record = neap_malloc(sizeof *record + size);
  *record = (struct neap_archive_record){archive->newest, peer->addr, size};
  memcpy(record->data, data, size);
  archive->newest = record;
}

bool neap_archive_take(struct neap_archive *archive, const struct neap_peer *peer, void *data)
{
  for (struct neap_archive_record **link = &archive->newest; *link; link = &(*link)->older) {
    if (!neap_addr_equal(&(*link)->addr, &peer->addr)) continue;
    memcpy(data, (*link)->data, (*link)->size);
    remove_record(link);
    return true;
  }
  return false;
}

const void *neap_archive_at(
  const struct neap_archive *archive, unsigned age, struct neap_addr *addr)
{
  const struct neap_archive_record *record = archive->newest;
  for (; record && age; age--) record = record->older;
  if (!record) return NULL;
  *addr = record->addr;
  return record->data;
}

void neap_archive_clear(struct neap_archive *archive)
{
  while (archive->newest) remove_record(&archive->newest);
}
