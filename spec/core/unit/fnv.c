/* Tests of the FNV-1a hash against its published values. */

#include "unit.h"

#include "base/fnv.h"

void test_fnv(void)
{
  NEAP_ASSERT(neap_fnv32(NEAP_FNV32_BASIS, "foobar", 6) == 0xbf9cf968u);
  NEAP_ASSERT(neap_fnv32(NEAP_FNV32_BASIS, "\xff\0\0\1", 4) == 0xc48fb86du);
  NEAP_ASSERT(neap_fnv64(neap_fnv64(NEAP_FNV64_BASIS, "foo", 3), "bar", 3) == 0x85944171f73967e8u);
  NEAP_ASSERT(neap_fnv64(NEAP_FNV64_BASIS, "\xff\0\0\1", 4) == 0x6961196491cc682du);
}
