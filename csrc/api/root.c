/* The only part of libneap that depends on where Neap is installed. It is compiled when the library
 * is linked. */

#include "api/private.h"

const char neap_api_default_root[] = NEAP_DEFAULT_ROOT;
