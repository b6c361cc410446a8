/* The baseline: a benchmark member that uses UDP sockets directly. It runs until it is killed.
 *
 * The sender multicasts with sendmmsg. Receivers use recvmmsg and publish their progress in the
 * file that the option `shared` names, so that the sender can avoid loss by keeping at most WINDOW
 * bytes in flight. Like Neap's event loop, a receiver yields four times before it blocks.
 *
 * The option `address` is the member's IP address, and `offload=1` enables GSO and GRO. Only the
 * sender's result has a rate, which is that of the slowest receiver, and the cores of all. */

#include "harness.h"

#include <arpa/inet.h>
#include <errno.h>
#include <fcntl.h>
#include <netinet/in.h>
#include <netinet/udp.h>
#include <poll.h>
#include <sched.h>
#include <stdio.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/socket.h>
#include <time.h>
#include <unistd.h>

#define GROUP 0xef070763u
enum { BATCH = 8, BUFFER = 65536, SEGMENTS = 40, YIELDS = 4, MAX_MEMBERS = 16 };
enum { RECEIVE_BUFFER = 32 << 20, SEND_BUFFER = 4 << 20, WINDOW = 2 << 20 };

/* One per rank, aligned to a cache line to avoid false sharing. */
struct progress {
  alignas(64) _Atomic uint64_t bytes;
  _Atomic pid_t pid; /* Set when the member is ready to receive. */
  _Atomic uint16_t port;
};

static struct progress *shared;
static unsigned rank, members;
static uint32_t size;
static bool offload;
static struct in_addr address;
static uint8_t buffers[BATCH][BUFFER];

static void exit_if(int failed, const char *what)
{
  if (failed) harness_fail(what, strerror(errno));
}

/* Returns a socket that is bound to `ip`. With port 0, it publishes the port that it got. */
static int open_socket(in_addr_t ip, uint16_t port)
{
  int fd = socket(AF_INET, SOCK_DGRAM | SOCK_CLOEXEC, 0), on = 1;
  struct sockaddr_in name = {.sin_family = AF_INET, .sin_port = port, .sin_addr.s_addr = ip};
  exit_if(fd < 0, "socket");
  exit_if(setsockopt(fd, SOL_SOCKET, SO_REUSEADDR, &on, sizeof on), "SO_REUSEADDR");
  exit_if(bind(fd, (struct sockaddr *)&name, sizeof name), "bind");
  exit_if(getsockname(fd, (struct sockaddr *)&name, &(socklen_t){sizeof name}), "getsockname");
  shared[rank].port = name.sin_port;
  return fd;
}

/* Reports this member as ready. The sender then waits for the others. */
static void announce(void)
{
  shared[rank].pid = getpid();
  printf(rank == 1 ? "joined\n" : "joined\nresult\n");
  for (unsigned i = 2; rank == 1 && i <= members; i++)
    while (!shared[i].pid) usleep(1000);
}

/* ---- Throughput ---- */

static void receive(void)
{
  struct mmsghdr hdrs[BATCH] = {0};
  struct iovec iovs[BATCH];
  struct ip_mreqn join = {.imr_multiaddr.s_addr = htonl(GROUP), .imr_address = address};
  int fd = open_socket(htonl(GROUP), shared[1].port), on = 1, capacity = RECEIVE_BUFFER;
  if (setsockopt(fd, SOL_SOCKET, SO_RCVBUFFORCE, &capacity, sizeof capacity))
    setsockopt(fd, SOL_SOCKET, SO_RCVBUF, &capacity, sizeof capacity);
  exit_if(setsockopt(fd, IPPROTO_IP, IP_ADD_MEMBERSHIP, &join, sizeof join), "join");
  if (offload) exit_if(setsockopt(fd, SOL_UDP, UDP_GRO, &on, sizeof on), "UDP_GRO");
  for (int i = 0; i < BATCH; i++) {
    iovs[i] = (struct iovec){buffers[i], BUFFER};
    hdrs[i].msg_hdr = (struct msghdr){.msg_iov = &iovs[i], .msg_iovlen = 1};
  }
  announce();
  for (int empty = 0;;) {
    int received = recvmmsg(fd, hdrs, BATCH, MSG_DONTWAIT, NULL);
    uint64_t bytes = 0;
    for (int i = 0; i < received; i++) bytes += hdrs[i].msg_len;
    if (received > 0) {
      shared[rank].bytes += bytes;
      empty = 0;
    } else if (empty++ < YIELDS) {
      sched_yield();
    } else {
      poll(&(struct pollfd){fd, POLLIN, 0}, 1, -1);
    }
  }
}

static uint64_t slowest(void)
{
  uint64_t lowest = UINT64_MAX;
  for (unsigned i = 2; i <= members; i++) {
    uint64_t bytes = shared[i].bytes;
    if (bytes < lowest) lowest = bytes;
  }
  return lowest;
}

static double total_cpu(void)
{
  double total = 0;
  for (unsigned i = 1; i <= members; i++) {
    clockid_t clock;
    struct timespec t;
    exit_if(clock_getcpuclockid(shared[i].pid, &clock) || clock_gettime(clock, &t), "CPU clock");
    total += (double)t.tv_sec + (double)t.tv_nsec / 1e9;
  }
  return total;
}

static void set_segment_size(struct msghdr *hdr, char *control)
{
  uint16_t segment = (uint16_t)size;
  hdr->msg_control = control;
  hdr->msg_controllen = CMSG_SPACE(sizeof segment);
  struct cmsghdr *c = CMSG_FIRSTHDR(hdr);
  c->cmsg_level = SOL_UDP;
  c->cmsg_type = UDP_SEGMENT;
  c->cmsg_len = CMSG_LEN(sizeof segment);
  memcpy(CMSG_DATA(c), &segment, sizeof segment);
}

static void send_for(int fd, struct mmsghdr *hdrs, double seconds)
{
  static uint64_t sent;
  size_t send_bytes = hdrs->msg_hdr.msg_iov->iov_len;
  for (double end = harness_now() + seconds; harness_now() < end;) {
    uint64_t allowed = (WINDOW - (sent - slowest())) / send_bytes;
    if (!allowed) {
      sched_yield();
      continue;
    }
    int count = sendmmsg(fd, hdrs, allowed < BATCH ? (unsigned)allowed : BATCH, 0);
    exit_if(count < 0, "sendmmsg");
    sent += (uint64_t)count * send_bytes;
  }
}

static void flood(void)
{
  alignas(struct cmsghdr) char control[BATCH][CMSG_SPACE(2)];
  struct mmsghdr hdrs[BATCH] = {0};
  struct iovec iovs[BATCH];
  struct ip_mreqn from = {.imr_address = address};
  int fd = open_socket(address.s_addr, 0), capacity = SEND_BUFFER;
  struct sockaddr_in to = {
    .sin_family = AF_INET, .sin_port = shared[1].port, .sin_addr.s_addr = htonl(GROUP)};
  exit_if(setsockopt(fd, IPPROTO_IP, IP_MULTICAST_IF, &from, sizeof from), "IP_MULTICAST_IF");
  setsockopt(fd, SOL_SOCKET, SO_SNDBUF, &capacity, sizeof capacity);
  for (int i = 0; i < BATCH; i++) {
    iovs[i] = (struct iovec){buffers[i], offload ? size * SEGMENTS : size};
    hdrs[i].msg_hdr = (struct msghdr){
      .msg_name = &to, .msg_namelen = sizeof to, .msg_iov = &iovs[i], .msg_iovlen = 1};
    if (offload) set_segment_size(&hdrs[i].msg_hdr, control[i]);
  }
  announce();
  send_for(fd, hdrs, harness_number("warmup"));
  uint64_t before = slowest();
  double start = harness_now(), cpu = total_cpu();
  send_for(fd, hdrs, harness_number("seconds"));
  double seconds = harness_now() - start;
  printf("result rate=%g cores=%g\n", (double)(slowest() - before) / size / seconds,
    (total_cpu() - cpu) / seconds);
}

/* ---- Round-trip time ---- */

static void await_datagram(int fd)
{
  poll(&(struct pollfd){fd, POLLIN, 0}, 1, -1);
  exit_if(recv(fd, buffers[0], BUFFER, MSG_DONTWAIT) < 0, "recv");
}

static void echo(void)
{
  int fd = open_socket(address.s_addr, 0);
  announce();
  struct sockaddr_in peer = {
    .sin_family = AF_INET, .sin_port = shared[rank == 1 ? 2 : 1].port, .sin_addr = address};
  exit_if(connect(fd, (struct sockaddr *)&peer, sizeof peer), "connect");
  while (rank != 1) {
    await_datagram(fd);
    exit_if(send(fd, buffers[0], size, 0) < 0, "send");
  }
  double start = harness_now() + harness_number("warmup"), end = start + harness_number("seconds");
  for (double now; (now = harness_now()) < end;) {
    exit_if(send(fd, buffers[0], size, 0) < 0, "send");
    await_datagram(fd);
    if (now >= start) harness_record(harness_now() - now);
  }
  printf("result");
  harness_print_latencies();
}

int main(int argc, char **argv)
{
  size_t shared_size = (MAX_MEMBERS + 1) * sizeof *shared;
  harness_init(argv);
  rank = (unsigned)harness_number("rank");
  members = (unsigned)harness_number("members");
  size = (uint32_t)harness_number("size");
  offload = harness_number("offload") != 0;
  address.s_addr = inet_addr(harness_text("address"));
  if (rank > members || members > MAX_MEMBERS || size * (offload ? SEGMENTS : 1) > BUFFER)
    harness_fail("rank, members or size", "out of range");
  int fd = open(harness_text("shared"), O_RDWR | O_CREAT | O_CLOEXEC, 0600);
  exit_if(fd < 0 || ftruncate(fd, (off_t)shared_size), "shared");
  shared = mmap(NULL, shared_size, PROT_READ | PROT_WRITE, MAP_SHARED, fd, 0);
  exit_if(shared == MAP_FAILED, "mmap");
  if (harness_workload_is("echo"))
    echo();
  else if (rank == 1)
    flood();
  else
    receive();
  for (;;) pause();
}
