/* The pcapng writer. The format is specified in the IETF draft draft-ietf-opsawg-pcapng. */

#include "debug/capture.h"

#include "base/alloc.h"
#include "base/assert.h"
#include "wire/sealed.h"

#include <errno.h>
#include <fcntl.h>
#include <stdio.h>

enum {
  BLOCK_SECTION = 0x0a0d0d0a,
  BLOCK_INTERFACE = 1,
  BLOCK_FRAME = 6,
  SECTION_SIZE = 28,
  INTERFACE_SIZE = 32,
  BYTE_ORDER_MAGIC = 0x1a2b3c4d,
  LINK_RAW = 101,
  OPTION_RESOLUTION = 9,
  OPTION_FLAGS = 2,
  FLAG_INBOUND = 1,
  FLAG_OUTBOUND = 2,
  /* Bytes that pcapng adds to each packet: block type and lengths, fixed fields, and options. */
  FRAME_OVERHEAD = 12 + 20 + 12,
  UDP_HDR_SIZE = 8,
  IP4_HDR_SIZE = 20,
  IP6_HDR_SIZE = 40,
  UDP = 17,
  TTL = 64,
};

struct neap_capture {
  FILE *file;
  uint64_t limit; /* Maximum file size in bytes. */
  uint64_t epoch; /* Added to the world's clock to form timestamps, in ns. */
  bool arrivals;
  struct neap_capture_counts counts;
};

/* ---- File output ---- */

static void put(struct neap_capture *c, const void *bytes, size_t len)
{
  if (len && fwrite(bytes, len, 1, c->file) != 1) c->counts.error = errno;
  c->counts.bytes += len;
}

/* pcapng uses host byte order; readers detect it from BYTE_ORDER_MAGIC. */
static void put_u32(struct neap_capture *c, uint32_t value)
{
  put(c, &value, sizeof value);
}

static void put_u16(struct neap_capture *c, uint16_t value)
{
  put(c, &value, sizeof value);
}

static void put_file_header(struct neap_capture *c)
{
  put_u32(c, BLOCK_SECTION);
  put_u32(c, SECTION_SIZE);
  put_u32(c, BYTE_ORDER_MAGIC);
  put_u16(c, 1); /* Format version 1.0. */
  put_u16(c, 0);
  put_u32(c, UINT32_MAX); /* A 64-bit section length of -1 means unspecified. */
  put_u32(c, UINT32_MAX);
  put_u32(c, SECTION_SIZE);

  put_u32(c, BLOCK_INTERFACE);
  put_u32(c, INTERFACE_SIZE);
  put_u16(c, LINK_RAW);
  put_u16(c, 0);
  put_u32(c, 0); /* No snapshot length: packets are not truncated. */
  put_u16(c, OPTION_RESOLUTION);
  put_u16(c, 1);
  put(c, "\x09\0\0", 4); /* Timestamps are in units of 10^-9 s. */
  put_u32(c, 0);         /* End of options. */
  put_u32(c, INTERFACE_SIZE);
}

/* ---- IP and UDP ---- */

static uint32_t sum_words(const uint8_t *data, size_t len)
{
  uint32_t sum = 0;
  for (size_t i = 0; i < len; i++) sum += i % 2 ? data[i] : (uint32_t)data[i] << 8;
  return sum;
}

/* Turns a sum of 16-bit words into an Internet checksum (RFC 1071). */
static uint16_t fold_checksum(uint32_t sum)
{
  while (sum >> 16) sum = (sum & 0xffff) + (sum >> 16);
  return (uint16_t)~sum;
}

/* Writes the IP and UDP headers for a datagram to `headers` and returns their length. */
static uint32_t build_headers(uint8_t *headers, const struct neap_addr *from,
  const struct neap_addr *to, const uint8_t *data, uint32_t len)
{
  uint32_t size = to->size, udp_len = UDP_HDR_SIZE + len;
  bool is_ipv6 = size == 16;
  uint32_t ip_len = is_ipv6 ? IP6_HDR_SIZE : IP4_HDR_SIZE;
  struct neap_writer w = {headers, headers + IP6_HDR_SIZE + UDP_HDR_SIZE, false};
  if (is_ipv6) {
    neap_write_u32(&w, 6u << 28);
    neap_write_u16(&w, (uint16_t)udp_len);
    neap_write_u8(&w, UDP);
    neap_write_u8(&w, TTL);
  } else {
    neap_write_u16(&w, 0x4500);
    neap_write_u16(&w, (uint16_t)(ip_len + udp_len));
    neap_write_u32(&w, 0);
    neap_write_u8(&w, TTL);
    neap_write_u8(&w, UDP);
    neap_write_u16(&w, 0);
  }
  neap_write_bytes(&w, from->bytes, size);
  neap_write_bytes(&w, to->bytes, size);
  if (!is_ipv6) {
    uint16_t checksum = fold_checksum(sum_words(headers, IP4_HDR_SIZE));
    headers[10] = (uint8_t)(checksum >> 8);
    headers[11] = (uint8_t)checksum;
  }
  neap_write_u16(&w, from->port);
  neap_write_u16(&w, to->port);
  neap_write_u16(&w, (uint16_t)udp_len);
  uint32_t sum = sum_words(from->bytes, size) + sum_words(to->bytes, size) + UDP + udp_len +
                 from->port + to->port + udp_len;
  uint16_t checksum = fold_checksum((uint32_t)(sum + sum_words(data, len)));
  neap_write_u16(&w, checksum ? checksum : UINT16_MAX);
  return ip_len + UDP_HDR_SIZE;
}

/* ---- Packet blocks ---- */

static void put_frame(struct neap_world *world, uint32_t flags, const struct neap_addr *from,
  const struct neap_addr *to, const uint8_t *data, uint32_t len)
{
  struct neap_capture *c = world->capture;
  uint8_t headers[IP6_HDR_SIZE + UDP_HDR_SIZE];
  static const uint8_t zeros[4];
  if (from->kind != NEAP_ADDR_IP || to->kind != NEAP_ADDR_IP || from->size != to->size) return;
  uint32_t ip_len = to->size == 16 ? IP6_HDR_SIZE : IP4_HDR_SIZE,
           size = ip_len + UDP_HDR_SIZE + len;
  uint32_t block = FRAME_OVERHEAD + (size + 3) / 4 * 4;
  if (c->counts.error || size > UINT16_MAX || c->counts.bytes + block > c->limit) {
    c->counts.dropped++;
    return;
  }
  uint64_t time = c->epoch + world->now;
  put_u32(c, BLOCK_FRAME);
  put_u32(c, block);
  put_u32(c, 0);
  put_u32(c, (uint32_t)(time >> 32));
  put_u32(c, (uint32_t)time);
  put_u32(c, size);
  put_u32(c, size);
  put(c, headers, build_headers(headers, from, to, data, len));
  put(c, data, len);
  put(c, zeros, (4 - size % 4) % 4);
  put_u16(c, OPTION_FLAGS);
  put_u16(c, 4);
  put_u32(c, flags);
  put_u32(c, 0);
  put_u32(c, block);
  c->counts.frames++;
}

void neap_capture_sent(struct neap_world *world, const struct neap_addr *from,
  const struct neap_addr *to, const uint8_t *data, uint32_t len)
{
  if (world->capture) put_frame(world, FLAG_OUTBOUND, from, to, data, len);
}

void neap_capture_received(
  struct neap_port *port, const struct neap_addr *from, const uint8_t *data, uint32_t len)
{
  const struct neap_capture *c = port->world->capture;
  if (!c || !c->arrivals) return;
  bool is_multicast = port->spec.group.kind == NEAP_ADDR_IP &&
                      neap_is_multicast_packet((struct neap_slice){data, len});
  put_frame(
    port->world, FLAG_INBOUND, from, is_multicast ? &port->spec.group : &port->local, data, len);
}

/* ---- Starting and stopping ---- */

int neap_capture_start(struct neap_world *world, const struct neap_capture_options *options)
{
  struct neap_capture_counts unused;
  neap_capture_stop(world, &unused);
  /* Packets can contain secrets, so only the owner may read a new file. */
  int fd = open(options->path, O_WRONLY | O_CREAT | O_TRUNC | O_CLOEXEC, 0600);
  if (fd < 0) return errno;
  FILE *file = fdopen(fd, "wb");
  struct neap_capture *c = neap_calloc(1, sizeof *c);
  NEAP_ASSERT(file);
  c->file = file;
  c->limit = options->bytes;
  c->epoch = options->seconds ? options->seconds * NEAP_S(1) - world->now : 0;
  c->arrivals = options->arrivals;
  put_file_header(c);
  world->capture = c;
  int error = fflush(file) ? errno : 0;
  if (error) neap_capture_stop(world, &unused);
  return error;
}

bool neap_capture_stop(struct neap_world *world, struct neap_capture_counts *counts)
{
  struct neap_capture *c = world->capture;
  if (!c) return false;
  world->capture = NULL;
  if (fclose(c->file)) c->counts.error = errno; /* Flushing the last frames can fail. */
  *counts = c->counts;
  free(c);
  return true;
}
