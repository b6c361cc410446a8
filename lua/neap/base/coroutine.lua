-- The standard coroutine functions, also inside nginx.
--
-- nginx replaces them by ones that its own scheduler runs whenever the calling Lua thread has a
-- request, and keeps the originals under other names. A new thread inherits the request of its
-- creator. Neap's threads get none: they outlive requests, and a function such as ngx.sleep would
-- crash the worker by yielding to the wrong scheduler. Without a request, it raises an error.

local original = {}
for _, name in ipairs { "create", "resume", "yield", "status", "running" } do
  original[name] = rawget(coroutine, "_" .. name) or coroutine[name]
end

local has_exdata, exdata = pcall(require, "thread.exdata") -- nginx keeps the request there.
if has_exdata and original.create ~= coroutine.create then
  local create, no_request = original.create, require("ffi").cast("void *", 0)
  function original.create(f)
    local request = exdata()
    exdata(no_request)
    local co = create(f)
    exdata(request)
    return co
  end
end

return original
