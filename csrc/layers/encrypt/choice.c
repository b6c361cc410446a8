/* Chooses the keys that seal, so that members whose key files differ stay in one group.
 *
 * During a rotation by restarts, old and new processes have different files. Each lists its keys in
 * its replies (session.c), and each accepted packet proves one more. A member seals for its
 * "audience": the members of its view, and the non-members that it has just heard.
 *
 *   - The key in use is the first of the file that the whole audience has.
 *   - If there is no such key, copies of each packet are sealed with further keys, until each
 *     process in the audience can read one.
 *   - All keys are used for receivers whose keys are unknown: by a joiner,
 *     until the handshake with a new member, and in searches for other subgroups. A handshake needs
 *     only one side to understand the other, because its answers have the key of their cause.
 *
 * The group therefore needs no agreement, and no state that a crash or a partition could lose.
 *
 * All of that is for key_id = auto. An explicit key is the only one that seals messages. */

#include "layers/encrypt/encrypt.h"

/* A non-member counts for this long after its last packet. That covers the answers of discovery and
 * of a merge, and each further packet starts it again. */
#define NON_MEMBER_TIME NEAP_S(5)

/* Returns the holder after `h`, the first for NULL, or NULL after the last. */
static struct encrypt_holder *next_holder(struct encrypt *e, struct encrypt_holder *h)
{
  struct neap_link *link = h ? h->link.next : e->holders.next;
  return link == &e->holders ? NULL : NEAP_CONTAINER_OF(link, struct encrypt_holder, link);
}

/* Returns the key that a valid value of key_id names, or NULL if the keyring lacks it. */
const struct encrypt_key *encrypt_select_key(
  const struct encrypt_keyring *keyring, const char *key_id)
{
  uint32_t id;
  if (!encrypt_parse_id(key_id, strlen(key_id), &id)) return &keyring->keys[0];
  return encrypt_keyring_find(keyring, id);
}

/* Returns the set that has only the key of key_id, or the empty set for `auto`. */
static unsigned explicit_key(const struct encrypt *e)
{
  if (!strcmp(e->key_id, "auto")) return 0;
  return encrypt_key_bit(e->keyring, encrypt_select_key(e->keyring, e->key_id));
}

static bool is_member(const struct encrypt *e, const struct encrypt_holder *h)
{
  const struct neap_peer *peer = neap_peer_find(e->layer.stack, &h->member);
  return peer && neap_in_view(e->layer.view, peer);
}

static bool is_in_audience(const struct encrypt *e, const struct encrypt_holder *h)
{
  return h->keys && (neap_now(&e->layer) - h->heard_at < NON_MEMBER_TIME || is_member(e, h));
}

/* Appends the first of a nonempty set of keys to e->order, which has the keys in `used`.
 * Returns the new set of used keys. */
static unsigned append_key(struct encrypt *e, unsigned used, unsigned keys)
{
  int index = __builtin_ctz(keys);
  e->order[__builtin_popcount(used)] = (uint8_t)index;
  return used | 1u << index;
}

/* Sets the key in use and the copies. Call it when the audience or its keys may have changed. */
void encrypt_choose_keys(struct encrypt *e)
{
  unsigned all = (1u << e->keyring->count) - 1, common = all;
  uint32_t known_members = 1;
  for (struct encrypt_holder *h = NULL; (h = next_holder(e, h));) {
    if (!is_in_audience(e, h)) continue;
    common &= h->keys;
    if (is_member(e, h))
      known_members++;
    else if (h->keys != all)
      neap_timer_reduce(&e->layer, &e->choice_timer, NON_MEMBER_TIME);
  }
  bool is_auto = !explicit_key(e);
  if (!is_auto) common = explicit_key(e);
  unsigned used = append_key(e, 0, common ? common : all);
  for (struct encrypt_holder *h = NULL; (h = next_holder(e, h));)
    if (is_auto && !(h->keys & used) && is_in_audience(e, h)) used = append_key(e, used, h->keys);

  bool knows_members = e->layer.view && known_members >= e->layer.view->count;
  e->sealing_keys = is_auto && !knows_members ? all : used;
  e->copies.for_all = (uint32_t)__builtin_popcount(e->sealing_keys) - 1;
  e->copies.for_search = is_auto ? e->keyring->count - 1 : e->copies.for_all;
  while (used != all) used = append_key(e, used, all & ~used);
  e->key_in_use_text = encrypt_id_text(e->keyring->keys[e->order[0]].id, e->key_in_use_buffer);
}

/* The callback of choice_timer. */
void encrypt_on_choice_timer(struct neap_layer *layer, struct neap_timer *timer)
{
  encrypt_choose_keys((struct encrypt *)layer);
}

/* Records that `packet` has been accepted from `h`. */
void encrypt_on_heard(
  struct encrypt *e, struct encrypt_holder *h, const struct encrypt_packet *packet)
{
  unsigned bit = encrypt_key_bit(e->keyring, packet->key);
  h->heard_at = neap_now(&e->layer);
  if (h->keys & bit && h->keys & e->sealing_keys) return;
  h->keys |= bit;
  encrypt_choose_keys(e);
  /* A member of the view may have loaded the key since its reply, and be about to switch too. */
  if (h->keys & e->sealing_keys || is_member(e, h)) return;
  if (!neap_may_warn(&e->key_warnings, h->heard_at)) return;
  char from[NEAP_ADDR_TEXT];
  neap_warn(&e->layer, NULL,
    "%s uses key %08x and seems to lack key %s, which key_id selects; give it that key, or set "
    "key_id to \"auto\"",
    neap_addr_text(packet->from, from), packet->key->id, e->key_id);
  neap_stack_ready(e->layer.stack);
}

/* Applies a change of key_id. Without views, the operator changes it at one member after another,
 * and vouches that they have loaded the key since their replies. */
void encrypt_on_key_id(struct encrypt *e)
{
  for (struct encrypt_holder *h = NULL; (h = next_holder(e, h));)
    if (!e->layer.view) h->keys |= explicit_key(e);
  encrypt_choose_keys(e);
}

/* Makes the holders' sets of keys refer to `keyring`, which is about to replace e->keyring. */
void encrypt_translate_holders(struct encrypt *e, const struct encrypt_keyring *keyring)
{
  for (struct encrypt_holder *h = NULL; (h = next_holder(e, h));) {
    unsigned keys = 0;
    for (uint32_t i = 0; i < e->keyring->count; i++)
      if (h->keys >> i & 1)
        keys |= encrypt_key_bit(keyring, encrypt_keyring_find(keyring, e->keyring->keys[i].id));
    h->keys = keys;
  }
}
