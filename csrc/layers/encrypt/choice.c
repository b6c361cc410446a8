/* Chooses the keys that seal, so that members whose key files differ stay in one group.
 *
 * During a rotation by restarts, old and new processes have different files. Each lists its keys in
 * its replies (session.c), and each accepted packet proves one more. A member seals for its
 * "audience": the members of its view, and the non-members that it has just heard.
 *
 *   - The key in use is the first in the order of preference that the whole audience has. That
 *     order is key_id, and then the order of the file.
 *   - If there is no such key, copies of each packet are sealed with further keys, until each
 *     process in the audience can read one.
 *   - With key_id = auto, all keys are used for receivers whose keys are unknown: by a joiner,
 *     until the handshake with a new member, and in searches for other subgroups. A handshake needs
 *     only one side to understand the other, because its answers have the key of their cause.
 *
 * The group therefore needs no agreement, and no state that a crash or a partition could lose. */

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

/* Returns the key that a valid value of key_id prefers, or NULL if the keyring lacks it. */
const struct encrypt_key *encrypt_select_key(
  const struct encrypt_keyring *keyring, const char *key_id)
{
  uint32_t id;
  if (!encrypt_parse_id(key_id, strlen(key_id), &id)) return &keyring->keys[0];
  return encrypt_keyring_find(keyring, id);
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

/* Appends the most preferred of a nonempty set of keys to e->order, which has the keys in `used`.
 * Returns the new set of used keys. */
static unsigned append_key(struct encrypt *e, unsigned used, unsigned keys)
{
  unsigned preferred = encrypt_key_bit(e->keyring, encrypt_select_key(e->keyring, e->key_id));
  int index = __builtin_ctz(keys & preferred ? preferred : keys);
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
  unsigned used = append_key(e, 0, common ? common : all);
  for (struct encrypt_holder *h = NULL; (h = next_holder(e, h));)
    if (!(h->keys & used) && is_in_audience(e, h)) used = append_key(e, used, h->keys);

  bool is_auto = !strcmp(e->key_id, "auto");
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

/* Records that a packet with `key` has been accepted from `h`. */
void encrypt_on_heard(struct encrypt *e, struct encrypt_holder *h, const struct encrypt_key *key)
{
  unsigned bit = encrypt_key_bit(e->keyring, key);
  h->heard_at = neap_now(&e->layer);
  if (h->keys & bit && h->keys & e->sealing_keys) return;
  h->keys |= bit;
  encrypt_choose_keys(e);
}

/* Applies a change of key_id. The other members may have loaded that key after their replies, and a
 * group-wide change is refused unless they all have it. Members that are addressed by name have no
 * such change, so there the operator vouches for all peers. */
void encrypt_on_key_id(struct encrypt *e)
{
  unsigned bit = encrypt_key_bit(e->keyring, encrypt_select_key(e->keyring, e->key_id));
  bool has_no_views = !e->layer.view && e->layer.stack->names.required;
  for (struct encrypt_holder *h = NULL; (h = next_holder(e, h));)
    if (strcmp(e->key_id, "auto") && (has_no_views || is_member(e, h))) h->keys |= bit;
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
