/* Baselines that use UDP sockets directly, without Neap.
 *
 * The sender multicasts with sendmmsg. Receivers use recvmmsg and publish their progress in shared
 * memory, so that the sender can avoid loss by keeping at most `window` bytes in flight. Like
 * Neap's event loop, a receiver yields four times before it blocks. */

#include "bench/bench.h"

#include <arpa/inet.h>
#include <netinet/in.h>
#include <netinet/udp.h>
#include <poll.h>
#include <sched.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <unistd.h>

enum { GROUP = 0xef070763, PORT = 40000, BATCH = 8, BUFFER = 65536, SEGMENTS = 40, YIELDS = 4 };
enum { RECEIVE_BUFFER = 32 << 20, SEND_BUFFER = 4 << 20, BLOCK_MS = 50 };

static void exit_if(int failed, const char *what)
{
  if (!failed) return;
  perror(what);
  exit(1);
}

/* Returns a member's IP address: 127.0.0.1, or 10.78.0.x when it runs in a namespace. */
static in_addr_t address_of(const struct bench_load *load, unsigned me)
{
  return htonl(load->namespaces ? 0x0a4e0001 + me : INADDR_LOOPBACK);
}

static int receiver_socket(const struct bench_load *load, unsigned me)
{
  int fd = socket(AF_INET, SOCK_DGRAM | SOCK_CLOEXEC, 0), on = 1, size = RECEIVE_BUFFER;
  struct sockaddr_in name = {
    .sin_family = AF_INET, .sin_port = htons((uint16_t)(PORT + load->run))};
  struct ip_mreqn join = {.imr_address.s_addr = address_of(load, me)};
  name.sin_addr.s_addr = join.imr_multiaddr.s_addr = htonl(GROUP);
  exit_if(fd < 0, "socket");
  exit_if(setsockopt(fd, SOL_SOCKET, SO_REUSEADDR, &on, sizeof on), "SO_REUSEADDR");
  if (setsockopt(fd, SOL_SOCKET, SO_RCVBUFFORCE, &size, sizeof size))
    setsockopt(fd, SOL_SOCKET, SO_RCVBUF, &size, sizeof size);
  exit_if(bind(fd, (struct sockaddr *)&name, sizeof name), "bind");
  exit_if(setsockopt(fd, IPPROTO_IP, IP_ADD_MEMBERSHIP, &join, sizeof join), "join");
  if (load->offload) exit_if(setsockopt(fd, SOL_UDP, UDP_GRO, &on, sizeof on), "UDP_GRO");
  return fd;
}

static void receive(const struct bench_load *load, struct bench_shared *shared, unsigned me)
{
  static uint8_t buffers[BATCH][BUFFER];
  struct mmsghdr hdrs[BATCH] = {0};
  struct iovec iovs[BATCH];
  struct bench_member *counters = &shared->member[me];
  int fd = receiver_socket(load, me), empty = 0;
  for (int i = 0; i < BATCH; i++) {
    iovs[i] = (struct iovec){buffers[i], BUFFER};
    hdrs[i].msg_hdr = (struct msghdr){.msg_iov = &iovs[i], .msg_iovlen = 1};
  }
  counters->ready = true;
  while (!shared->stop) {
    int received = recvmmsg(fd, hdrs, BATCH, MSG_DONTWAIT, NULL);
    if (received <= 0 && empty++ < YIELDS) {
      sched_yield();
      continue;
    }
    if (received <= 0) {
      poll(&(struct pollfd){fd, POLLIN, 0}, 1, BLOCK_MS);
      continue;
    }
    empty = 0;
    uint64_t bytes = 0;
    for (int i = 0; i < received; i++) bytes += hdrs[i].msg_len;
    atomic_fetch_add_explicit(&counters->bytes, bytes, memory_order_relaxed);
    atomic_fetch_add_explicit(&counters->messages, bytes / load->size, memory_order_relaxed);
  }
  close(fd);
}

static uint64_t slowest(const struct bench_load *load, struct bench_shared *shared)
{
  uint64_t lowest = UINT64_MAX;
  for (unsigned i = 1; i <= load->receivers; i++) {
    uint64_t bytes = shared->member[i].bytes;
    if (bytes < lowest) lowest = bytes;
  }
  return lowest;
}

static void set_segment_size(struct msghdr *hdr, char *control, uint16_t size)
{
  hdr->msg_control = control;
  hdr->msg_controllen = CMSG_SPACE(sizeof size);
  struct cmsghdr *c = CMSG_FIRSTHDR(hdr);
  c->cmsg_level = SOL_UDP;
  c->cmsg_type = UDP_SEGMENT;
  c->cmsg_len = CMSG_LEN(sizeof size);
  memcpy(CMSG_DATA(c), &size, sizeof size);
}

static int sender_socket(const struct bench_load *load)
{
  int fd = socket(AF_INET, SOCK_DGRAM | SOCK_CLOEXEC, 0), size = SEND_BUFFER;
  struct ip_mreqn from = {.imr_address.s_addr = address_of(load, 0)};
  exit_if(fd < 0, "socket");
  exit_if(setsockopt(fd, IPPROTO_IP, IP_MULTICAST_IF, &from, sizeof from), "IP_MULTICAST_IF");
  setsockopt(fd, SOL_SOCKET, SO_SNDBUF, &size, sizeof size);
  return fd;
}

static void flood(const struct bench_load *load, struct bench_shared *shared)
{
  static uint8_t buffer[BATCH][BUFFER];
  _Alignas(struct cmsghdr) char control[BATCH][CMSG_SPACE(2)];
  struct sockaddr_in to = {.sin_family = AF_INET, .sin_port = htons((uint16_t)(PORT + load->run))};
  struct mmsghdr hdrs[BATCH] = {0};
  struct iovec iovs[BATCH];
  uint32_t send_bytes = load->size;
  int fd = sender_socket(load);
  to.sin_addr.s_addr = htonl(GROUP);
  if (load->offload) {
    uint32_t segments = 65000 / load->size;
    send_bytes = load->size * (segments < SEGMENTS ? segments : SEGMENTS);
  }
  for (int i = 0; i < BATCH; i++) {
    iovs[i] = (struct iovec){buffer[i], send_bytes};
    hdrs[i].msg_hdr = (struct msghdr){&to, sizeof to, &iovs[i], 1, NULL, 0, 0};
    if (load->offload) set_segment_size(&hdrs[i].msg_hdr, control[i], (uint16_t)load->size);
  }
  shared->member[0].ready = true;
  while (!shared->go && !shared->stop) bench_sleep(0.001);
  for (uint64_t sent = 0; !shared->stop;) {
    uint64_t in_flight = sent - slowest(load, shared);
    uint64_t allowed = in_flight < load->window ? (load->window - in_flight) / send_bytes : 0;
    if (!allowed) {
      sched_yield();
      continue;
    }
    int count = sendmmsg(fd, hdrs, allowed < BATCH ? (unsigned)allowed : BATCH, 0);
    exit_if(count < 0, "sendmmsg");
    sent += (uint64_t)count * send_bytes;
  }
  close(fd);
}

void bench_raw_udp(const struct bench_load *load, struct bench_shared *shared, unsigned me)
{
  if (me)
    receive(load, shared, me);
  else
    flood(load, shared);
}

/* ---- Round-trip time ---- */

static int echo_socket(const struct bench_load *load, unsigned me)
{
  int fd = socket(AF_INET, SOCK_DGRAM | SOCK_CLOEXEC, 0);
  struct sockaddr_in name = {.sin_family = AF_INET, .sin_addr.s_addr = htonl(INADDR_LOOPBACK)};
  name.sin_port = htons((uint16_t)(PORT + load->run + me));
  exit_if(fd < 0, "socket");
  exit_if(bind(fd, (struct sockaddr *)&name, sizeof name), "bind");
  name.sin_port = htons((uint16_t)(PORT + load->run + !me));
  exit_if(connect(fd, (struct sockaddr *)&name, sizeof name), "connect");
  return fd;
}

/* Waits for a datagram. Returns false on an error or when the workload is stopped. */
static bool await_datagram(int fd, uint8_t *buffer, struct bench_shared *shared)
{
  while (!shared->stop) {
    if (poll(&(struct pollfd){fd, POLLIN, 0}, 1, BLOCK_MS) == 1)
      return recv(fd, buffer, BUFFER, MSG_DONTWAIT) > 0;
  }
  return false;
}

void bench_raw_udp_echo(const struct bench_load *load, struct bench_shared *shared, unsigned me)
{
  static uint8_t buffer[BUFFER];
  int fd = echo_socket(load, me);
  shared->member[me].ready = true;
  while (!shared->go && !shared->stop) bench_sleep(0.001);
  while (!shared->stop) {
    uint64_t start = bench_now();
    if (!me) exit_if(send(fd, buffer, load->size, 0) < 0, "send");
    if (!await_datagram(fd, buffer, shared)) break;
    if (me)
      exit_if(send(fd, buffer, load->size, 0) < 0, "send");
    else
      bench_record_latency(shared, bench_now() - start);
    shared->member[me].messages++;
  }
  close(fd);
}
