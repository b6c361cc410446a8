-- Compression of message bodies with the system's zlib, called through the FFI. The format is that
-- of RFC 1950 (zlib) and RFC 1951 (DEFLATE).
--
-- The header gives the original length. The receiver checks it against max_size before it
-- allocates a buffer, and zlib never writes past that buffer, so a forged message cannot expand
-- without bound. Above frag, the layer compresses whole messages and so saves fragments.
local ffi = require "ffi"
local neap = require "neap"

ffi.cdef [[
  int compress2(uint8_t *out, unsigned long *out_len, const uint8_t *in, unsigned long len,
    int level);
  int uncompress(uint8_t *out, unsigned long *out_len, const uint8_t *in, unsigned long len);
]]
local zlib = ffi.load "libz.so.1"
local Z_OK = 0
local HEADER_BYTES = 10 -- On the wire: two ids, a length and the field.

-- Applies a zlib function to the body of `m`. Returns nil if it fails or needs more than `capacity`
-- bytes of output.
local function convert(f, m, capacity, ...)
  local out, len = ffi.new("uint8_t[?]", capacity), ffi.new("unsigned long[1]", capacity)
  if f(out, len, m.data, m.len, ...) == Z_OK then return ffi.string(out, len[0]) end
end

return neap.layer "compress" {
  doc = "Compresses message bodies with zlib.",
  headers = { { "length", "u32", "Size of the body before compression, in bytes." } },
  attrs = {
    neap.param { "min_size", unit = "bytes", default = "256B", min = "16B", live = "now",
      doc = "Smaller bodies are sent as they are." },
    neap.param { "max_size", unit = "bytes", default = "16MB", max = "1GB",
      doc = "Larger bodies are sent as they are, and a compressed one is dropped if it claims to "
        .. "be larger. Must be the same at all members." },
    neap.param { "level", default = 1, min = 1, max = 9, live = "now",
      doc = "From 1, the fastest, to 9, the smallest." },
    neap.counter { "saved", unit = "bytes", doc = "Body bytes that were not sent." },
    neap.counter { "malformed", unit = "messages", doc = "Messages that did not decompress." },
  },

  each_down = function(self, m)
    local length = m.len
    if m.has_plain_body and length >= self.min_size.bytes and length <= self.max_size.bytes then
      -- Together with the header, the result must be smaller than the original.
      local body = convert(zlib.compress2, m, length - HEADER_BYTES - 1, self.level)
      if body then
        self:put(self:set_body(m, body), { length = length })
        self.saved = self.saved + length - #body
      end
    end
    self:pass_down(m)
  end,

  each_up = function(self, m)
    local header = self:get(m)
    if not header then return self:pass_up(m) end
    local body = header.length <= self.max_size.bytes and convert(zlib.uncompress, m, header.length)
    if body and #body == header.length then
      self:remove_header(m)
      self:pass_up(self:set_body(m, body))
    else
      self.malformed = self.malformed + 1
    end
  end,
}
