/* Batched datagram transmission. Packets are queued while a protocol stack runs, and then sent
 * together with sendmmsg.
 *
 * With segmentation offload (UDP_SEGMENT, see udp(7)), a run of consecutive packets with the same
 * size and destination shares one msghdr. The last packet of a run may be shorter.
 *
 *     queue    [1400][1400][1400][700] | [60000]     | [60 to bob][60 to bob]
 *     msghdr   segment size 1400       | unsegmented | segment size 60
 *
 * Sending never blocks. If the kernel's buffer is full, packets stay queued until the socket is
 * writable. If the queue is full too, new packets are dropped and counted.
 *
 * A full buffer does not always mean a busy link. Packets to a host that is switched off wait for
 * seconds for ARP or IPv6 neighbour discovery, and count against their socket (see arp(7)). While
 * the kernel has enough such neighbours to block the socket, packets therefore leave through a
 * spare with the same address, which is replaced whenever it is full too. The kernel still limits
 * the queue of each neighbour and of the interface. */

#include "real/private.h"

#include <errno.h>
#include <netinet/udp.h>

/* Maximum number of msghdrs per sendmmsg call. Each has one packet, or several with UDP_SEGMENT. */
enum { SEND_BATCH = 32 };

struct send_batch {
  struct mmsghdr hdrs[SEND_BATCH];
  struct sockaddr_storage names[SEND_BATCH];
  struct iovec iovs[SEND_QUEUE_SIZE];
  alignas(struct cmsghdr) char control[SEND_BATCH][CMSG_SPACE(sizeof(uint16_t))];
  uint32_t runs[SEND_BATCH]; /* Number of packets in each entry of `hdrs`. */
};

static bool same_destination(const struct outgoing *a, const struct outgoing *b)
{
  return a->group == b->group && (a->group || neap_addr_equal(&a->to, &b->to));
}

/* Returns how many queued packets, starting at index `first`, can share one UDP_SEGMENT send. */
static uint32_t run_length(const struct real_port *p, uint32_t first)
{
  const struct outgoing *a = &p->queue[first];
  uint32_t count = 1, bytes = a->len;
  if (!p->use_gso || a->len > p->port.mtu) return 1;
  while (first + count < p->queued && count < MAX_SEGMENTS) {
    const struct outgoing *b = a + count;
    if (b->len > a->len || bytes + b->len > p->port.max_datagram || !same_destination(a, b)) break;
    bytes += b->len;
    count++;
    if (b->len < a->len) break;
  }
  return count;
}

static void set_segment_size(struct msghdr *hdr, char *control, uint32_t len)
{
  uint16_t size = (uint16_t)len;
  hdr->msg_control = control;
  hdr->msg_controllen = CMSG_SPACE(sizeof size);
  struct cmsghdr *c = CMSG_FIRSTHDR(hdr);
  c->cmsg_level = SOL_UDP;
  c->cmsg_type = UDP_SEGMENT;
  c->cmsg_len = CMSG_LEN(sizeof size);
  memcpy(CMSG_DATA(c), &size, sizeof size);
}

/* Builds the sendmmsg arguments for the queue from `first` on. Returns the number of entries. */
static unsigned build_batch(struct real_port *p, uint32_t first, struct send_batch *s)
{
  unsigned hdr_count = 0;
  while (first < p->queued && hdr_count < SEND_BATCH) {
    const struct outgoing *out = &p->queue[first];
    struct msghdr *hdr = &s->hdrs[hdr_count].msg_hdr;
    uint32_t run = run_length(p, first);
    *hdr = (struct msghdr){.msg_iov = &s->iovs[first], .msg_iovlen = run};
    for (uint32_t i = 0; i < run; i++)
      s->iovs[first + i] = (struct iovec){(void *)(uintptr_t)out[i].at, out[i].len};
    if (out->group) {
      hdr->msg_name = &p->group_name;
      hdr->msg_namelen = p->group_len;
    } else {
      hdr->msg_namelen = neap_real_sockaddr(&out->to, &s->names[hdr_count]);
      hdr->msg_name = &s->names[hdr_count];
    }
    if (run > 1) set_segment_size(hdr, s->control[hdr_count], out->len);
    s->runs[hdr_count++] = run;
    first += run;
  }
  return hdr_count;
}

/* Counts the local copies that the BPF filter drops when `count` packets are sent as one run. */
static void count_filtered(struct real_port *p, uint32_t first, uint32_t count)
{
  if (p->queue[first].group && p->filtering) p->filtered += p->use_gro ? 1 : count;
}

static void count_sent(struct real_port *p, uint32_t first, uint32_t count)
{
  p->port.counts.packets_sent += count;
  count_filtered(p, first, count);
  for (uint32_t i = 0; i < count; i++) p->port.counts.bytes_sent += p->queue[first + i].len;
}

/* Decides what to do with the `run` packets from index `first`, whose send failed with errno value
 * `error`. Returns the number of packets to drop, after counting them. Returns 0 if they should be
 * retried: at once, when the socket is writable, or without segmentation offload. */
static uint32_t on_send_error(struct real_port *p, uint32_t first, uint32_t run, int error)
{
  struct neap_port_counts *counts = &p->port.counts;
  /* An ICMP error for an earlier packet makes the next send fail, whatever its destination. */
  if (error != EAGAIN && neap_real_read_errors(p)) return 0;
  switch (error) {
  case EINTR:
    return 0;
  case EAGAIN:
    counts->send_blocked++;
    neap_real_await_writable(p);
    return 0;
  case EIO:
  case EINVAL:
  case EMSGSIZE:
    if (run > 1) { /* The route may not support segmentation offload; retry without it. */
      p->use_gso = false;
      return 0;
    }
    counts->send_errors++;
    return 1;
  case ENOBUFS: /* The interface's queue is full. Like any other congestion, this is not a fault. */
    count_sent(p, first, run);
    return run;
  case ENOMEM:
    counts->send_dropped += run;
    return run;
  case EPERM:
  case EACCES:
    counts->send_refused += run;
    return run;
  default:
    counts->send_errors += run;
    return run;
  }
}

/* Removes the first `done` packets from the queue and releases their slabs. */
static void dequeue(struct real_port *p, uint32_t done)
{
  for (uint32_t i = 0; i < done; i++) {
    p->queued_bytes -= p->queue[i].len;
    neap_slab_free(&p->real->world, p->queue[i].slab);
  }
  p->queued -= done;
  memmove(p->queue, p->queue + done, p->queued * sizeof *p->queue);
}

/* Like sendmmsg, for packets that the unicast socket has no room for. */
static int send_on_spare(struct real_port *p, struct mmsghdr *hdrs, unsigned count)
{
  if (p->spare_fd >= 0) {
    int sent = sendmmsg(p->spare_fd, hdrs, count, MSG_DONTWAIT);
    if (sent >= 0 || errno != EAGAIN) return sent;
  }
  if (neap_real_renew_spare(p)) return sendmmsg(p->spare_fd, hdrs, count, MSG_DONTWAIT);
  errno = EAGAIN;
  return -1;
}

void neap_real_port_send_queued(struct neap_port *port)
{
  struct real_port *p = (struct real_port *)port;
  struct send_batch s;
  uint32_t done = 0;
  bool is_retry = false; /* The previous sendmmsg call failed at queue[done]. */
  while (done < p->queued && !p->awaiting_writable) {
    unsigned hdr_count = build_batch(p, done, &s);
    int sent = sendmmsg(p->unicast.fd, s.hdrs, hdr_count, MSG_DONTWAIT);
    if (sent < 0 && errno == EAGAIN) sent = send_on_spare(p, s.hdrs, hdr_count);
    /* sendmmsg does not report why it stopped early. Unless the retry shows another error, assume
     * that the interface dropped the packet, which happens after a multicast is looped back. */
    if (is_retry && (sent > 0 || errno == ENOBUFS)) count_filtered(p, done, s.runs[0]);
    is_retry = sent > 0 && (unsigned)sent < hdr_count;
    for (int i = 0; i < sent; i++) {
      count_sent(p, done, s.runs[i]);
      done += s.runs[i];
    }
    if (sent >= 0) continue;
    int error = errno;
    uint32_t dropped = on_send_error(p, done, s.runs[0], error);
    if (dropped)
      neap_port_send_failed(port, p->queue[done].group ? NULL : &p->queue[done].to, error);
    done += dropped;
  }
  if (done) dequeue(p, done);
}

void neap_real_trace_packet(
  struct neap_port *port, enum neap_trace_kind kind, const struct neap_addr *other, uint32_t len)
{
  const char *self = port->layer->stack->self->name;
  char text[NEAP_ADDR_TEXT] = "";
  if (other) neap_addr_text(other, text);
  bool sent = kind == NEAP_TRACE_SENT;
  neap_trace_packet(
    port->world, &(struct neap_trace_packet){kind, self, sent ? self : text, sent ? text : self,
                   NULL, len, NULL, NULL, port->layer->stack->cluster});
}

void neap_real_port_send(struct neap_port *port, const struct neap_addr *to, struct neap_slab *slab,
  const uint8_t *at, uint32_t len, bool background)
{
  struct real_port *p = (struct real_port *)port;
  /* `background` is ignored: only the simulator distinguishes such traffic. */
  if (port->world->taps) neap_real_trace_packet(port, NEAP_TRACE_SENT, to, len);
  if (p->queued == SEND_QUEUE_SIZE) neap_real_port_send_queued(port);
  if (p->queued == SEND_QUEUE_SIZE) {
    port->counts.send_dropped++;
    neap_port_send_failed(port, to, ENOBUFS);
    return;
  }
  struct outgoing *out = &p->queue[p->queued++];
  *out = (struct outgoing){neap_slab_ref(slab), at, len, !to, to ? *to : (struct neap_addr){0}};
  out->to.scope = port->local.scope; /* A peer's IPv6 scope id is valid only on its host. */
  p->queued_bytes += len;
  if (p->queued_bytes >= EARLY_SEND_BYTES) neap_real_port_send_queued(port);
}

void neap_real_queue_drop(struct real_port *p)
{
  neap_real_port_send_queued(&p->port);
  p->port.counts.send_dropped += p->queued;
  dequeue(p, p->queued);
}
