/* Names for members that were given none, in the form HOST-PID-NUMBER. */

#include "real/private.h"

#include <stdio.h>
#include <string.h>
#include <unistd.h>

void neap_real_generate_name(struct neap_world *world, char name[NEAP_NAME_MAX])
{
  struct real *real = (struct real *)world;
  if (!real->generated_names++) {
    char host[32] = "";
    if (gethostname(host, sizeof host - 1) < 0 || !host[0]) strcpy(host, "member");
    snprintf(real->name_prefix, sizeof real->name_prefix, "%s-%d-", host, (int)getpid());
  }
  snprintf(name, NEAP_NAME_MAX, "%s%u", real->name_prefix, (unsigned)real->generated_names);
}

bool neap_real_is_generated_name(const struct real *real, const char *name)
{
  return real->generated_names && !strncmp(name, real->name_prefix, strlen(real->name_prefix));
}
