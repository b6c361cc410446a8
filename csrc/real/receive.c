/* Batched datagram reception with recvmmsg.
 *
 * All sockets of a world share a few receive buffers. A small packet is copied out so that its
 * buffer can be reused; a large one is passed up in its buffer, which is then replaced. With
 * receive offload (UDP_GRO, see udp(7)), a buffer holds several packets of equal size, except that
 * the last may be shorter. */

#include "real/private.h"

#include "base/minmax.h"
#include "core/layer.h"

#include <errno.h>
#include <linux/errqueue.h>
#include <netinet/udp.h>

/* Space for two control messages: the UDP_GRO segment size and the SO_RXQ_OVFL drop count. */
enum { CONTROL_BYTES = CMSG_SPACE(sizeof(int)) + CMSG_SPACE(sizeof(uint32_t)) };

struct receive_batch {
  struct mmsghdr hdrs[RECV_BATCH];
  struct iovec iovs[RECV_BATCH];
  struct sockaddr_storage names[RECV_BATCH];
  alignas(struct cmsghdr) char control[RECV_BATCH][CONTROL_BYTES];
};

static void prepare(struct real *real, struct receive_batch *r, unsigned count)
{
  for (unsigned i = 0; i < count; i++) {
    if (!real->buffers[i]) real->buffers[i] = neap_slab_new(&real->world, NEAP_SLAB_BYTES);
    r->iovs[i] = (struct iovec){real->buffers[i]->at, NEAP_SLAB_BYTES};
    r->hdrs[i].msg_hdr = (struct msghdr){
      .msg_name = &r->names[i],
      .msg_namelen = sizeof r->names[i],
      .msg_iov = &r->iovs[i],
      .msg_iovlen = 1,
      .msg_control = r->control[i],
      .msg_controllen = CONTROL_BYTES,
    };
  }
}

/* Updates receive_overflow from the kernel's cumulative drop count. That count includes our own
 * multicasts rejected by the BPF filter, so they are subtracted. Both counters wrap. */
static void count_overflow(struct udp_socket *sock, uint32_t dropped)
{
  struct real_port *p = sock->port;
  if (sock == &p->group) dropped -= p->filtered;
  /* `dropped` can be lower than the previous count. p->filtered counts our own multicasts, and may
   * include some that were sent after the kernel recorded its drop count. */
  if ((int32_t)(dropped - sock->overflow) <= 0) return;
  p->port.counts.receive_overflow += dropped - sock->overflow;
  sock->overflow = dropped;
}

/* Reads the ancillary data (cmsg) of a received datagram and records the kernel's drop count. If
 * the kernel coalesced several packets (UDP_GRO), returns the size of each; otherwise returns 0. */
static uint32_t read_control(struct udp_socket *sock, struct msghdr *hdr)
{
  uint32_t dropped, segment = 0;
  for (struct cmsghdr *c = CMSG_FIRSTHDR(hdr); c; c = CMSG_NXTHDR(hdr, c)) {
    if (c->cmsg_level == SOL_SOCKET && c->cmsg_type == SO_RXQ_OVFL) {
      memcpy(&dropped, CMSG_DATA(c), sizeof dropped);
      count_overflow(sock, dropped);
    } else if (c->cmsg_level == SOL_UDP && c->cmsg_type == UDP_GRO) {
      int size;
      memcpy(&size, CMSG_DATA(c), sizeof size);
      segment = (uint32_t)size;
    }
  }
  return segment;
}

/* Takes the `len` received bytes out of receive buffer `i` and points `*at` to them. Returns the
 * reference-counted buffer (slab) that now holds them; the caller must release it. A large packet
 * keeps its receive buffer. A small one is copied, so that the receive buffer can be reused. */
static struct neap_slab *take_buffer(struct real *real, int i, uint32_t len, const uint8_t **at)
{
  struct neap_slab *slab = real->buffers[i];
  if (len > COPY_THRESHOLD) {
    real->buffers[i] = NULL; /* The reference passes to the caller. */
    *at = slab->at;
    return slab;
  }
  uint32_t used = real->copy_slab ? (real->copy_slab->used + 7) & ~7u : 0;
  if (!real->copy_slab || real->copy_slab->size < used + len) {
    if (real->copy_slab) neap_slab_free(&real->world, real->copy_slab);
    real->copy_slab = neap_slab_new(&real->world, NEAP_SLAB_BYTES);
    used = 0;
  }
  memcpy(real->copy_slab->at + used, slab->at, len);
  *at = real->copy_slab->at + used;
  real->copy_slab->used = used + len;
  return neap_slab_ref(real->copy_slab);
}

/* Splits the `len` bytes at `at` into packets of `segment` bytes and passes them to the transport.
 * The last packet may be shorter. If `segment` is 0, the bytes are a single packet. */
static void deliver(struct udp_socket *sock, struct neap_slab *slab, const uint8_t *at,
  uint32_t len, uint32_t segment, const struct neap_addr *from)
{
  struct neap_port *port = &sock->port->port;
  if (port->layer->stack->paused) { /* A layer has failed and the stack no longer runs. */
    port->counts.receive_overflow++;
    return;
  }
  /* The first of the member's own multicasts is let through as proof that the host accepts them. */
  if (!sock->port->filtering && neap_addr_equal(from, &port->local))
    neap_real_filter_own_multicasts(sock->port);
  do {
    uint32_t packet_len = segment && segment < len ? segment : len;
    port->counts.packets_received++;
    port->counts.bytes_received += packet_len;
    if (port->world->taps) neap_real_trace_packet(port, NEAP_TRACE_ARRIVED, from, packet_len);
    port->packet(port->layer, slab, at, packet_len, from);
    at += packet_len;
    len -= packet_len;
  } while (len);
}

/* Returns how many packets to request from recvmmsg: at most RECV_BATCH, and at most READ_BYTES in
 * total if they are as large as the previous packet. */
static unsigned next_batch_size(const struct udp_socket *sock)
{
  uint64_t limit = sock->last_len ? neap_min(READ_BYTES / sock->last_len, RECV_BATCH) : RECV_BATCH;
  return (unsigned)neap_max(neap_min(sock->batch_size, limit), 1u);
}

void neap_real_read(struct udp_socket *sock)
{
  struct real *real = sock->port->real;
  struct neap_port_counts *counts = &sock->port->port.counts;
  struct receive_batch r;
  unsigned packets = 0, requested;
  uint32_t bytes = 0;
  int received;
  do {
    requested = next_batch_size(sock);
    prepare(real, &r, requested);
    received = recvmmsg(sock->fd, r.hdrs, requested, MSG_DONTWAIT, NULL);
    if (received < 0) {
      if (errno != EAGAIN && errno != EINTR && !neap_real_read_errors(sock->port))
        counts->receive_errors++;
      break;
    }
    /* A packet buffer or capture must not date a packet before it was sent, as the cached time
     * could. */
    if (NEAP_BUFFERED(sock->port->port.layer->stack) || real->world.capture)
      real->world.now = neap_real_clock();
    real->saw_traffic = true;
    real->last_active = sock;
    for (int i = 0; i < received; i++) {
      struct msghdr *hdr = &r.hdrs[i].msg_hdr;
      uint32_t len = r.hdrs[i].msg_len, segment = read_control(sock, hdr);
      struct neap_addr from = neap_real_addr(&r.names[i]);
      const uint8_t *at;
      struct neap_slab *slab = take_buffer(real, i, len, &at);
      deliver(sock, slab, at, len, segment, &from);
      neap_slab_free(&real->world, slab);
      sock->last_len = len;
      bytes += len;
    }
    packets += (unsigned)received;
    sock->batch_size = received == (int)requested ? 2 * requested : (unsigned)received;
    /* Read again only if recvmmsg was given several buffers and filled them all, which suggests
     * that more packets are waiting. */
  } while (
    received == (int)requested && requested > 1 && packets < READ_PACKETS && bytes < READ_BYTES);
}

bool neap_real_read_errors(struct real_port *p)
{
  bool saw_icmp = false;
  for (unsigned i = 0; i < READ_PACKETS; i++) {
    struct sock_extended_err error;
    struct sockaddr_storage name;
    alignas(struct cmsghdr) char control[CMSG_SPACE(sizeof error + sizeof name)];
    struct msghdr hdr = {.msg_name = &name,
      .msg_namelen = sizeof name,
      .msg_control = control,
      .msg_controllen = sizeof control};
    if (recvmsg(p->unicast.fd, &hdr, MSG_ERRQUEUE | MSG_DONTWAIT) < 0) break;
    const struct cmsghdr *c = CMSG_FIRSTHDR(&hdr);
    if (!c) continue;
    memcpy(&error, CMSG_DATA(c), sizeof error);
    if (error.ee_origin != SO_EE_ORIGIN_ICMP && error.ee_origin != SO_EE_ORIGIN_ICMP6) continue;
    saw_icmp = true;
    if (error.ee_errno != ECONNREFUSED || !p->port.refused) continue;
    struct neap_addr to = neap_real_addr(&name);
    if (!p->port.layer->stack->paused) p->port.refused(p->port.layer, &to);
  }
  return saw_icmp;
}

void neap_real_free_buffers(struct real *real)
{
  for (int i = 0; i < RECV_BATCH; i++)
    if (real->buffers[i]) neap_slab_free(&real->world, real->buffers[i]);
  if (real->copy_slab) neap_slab_free(&real->world, real->copy_slab);
}
