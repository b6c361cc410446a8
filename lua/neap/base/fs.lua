-- File system helpers. All of them block, so they are for start-up and tools only.

local core = require "neap.core"
local errors = require "neap.base.errors"
local ffi = require "ffi"
local input = require "neap.base.input"

ffi.cdef [[
  unsigned umask(unsigned mask);
  int neap_fs_mkstemp(char *template) asm("mkstemp");
  int neap_fs_mkdir(const char *path, unsigned mode) asm("mkdir");
  int neap_fs_close(int fd) asm("close");
  char *neap_fs_realpath(const char *path, char *resolved) asm("realpath");
  int neap_fs_fchmod(int fd, unsigned mode) asm("fchmod");
  int neap_fs_fileno(void *file) asm("fileno");
  int neap_fs_fsync(int fd) asm("fsync");
]]

local DIRECTORY_MODE = tonumber("775", 8)
local TEXT_PROBE_BYTES = 4 -- Enough for any byte order mark.

local fs = { PATH_MAX = 4096 }

--- Closes a file descriptor.
function fs.close_fd(fd) ffi.C.neap_fs_close(fd) end

--- Reads a whole file.
---@param path string
---@return string? contents
---@return string? error includes the path
function fs.read_file(path)
  local file, open_error = io.open(path, "rb")
  if not file then return nil, open_error end
  local contents, read_error = file:read "*a"
  file:close()
  if not contents then return nil, ("%s: %s"):format(path, read_error) end
  return contents
end

--- Reads a whole text file; see input.text. A file that is not text is refused at its first bytes.
---@param path string
---@return string? text
---@return string? error includes the path
---@return boolean? is_not_text the file can be read, but is not in UTF-8
function fs.read_text(path)
  local file, open_error = io.open(path, "rb")
  if not file then return nil, open_error end
  local bytes, read_error = file:read(TEXT_PROBE_BYTES)
  if bytes and input.text(bytes) then
    local rest
    rest, read_error = file:read "*a"
    bytes = bytes .. (rest or "")
  end
  file:close()
  local text, problem = input.text(bytes or "")
  if not (read_error or problem) then return text end
  return nil, ("%s: %s"):format(path, read_error or problem), problem ~= nil
end

--- Explains why Lua could not load a file, if the reason is its encoding.
---@param path string
---@return string? error includes the path
function fs.encoding_error(path)
  if fs.type(path) ~= "file" then return nil end
  local _, problem, is_not_text = fs.read_text(path)
  return is_not_text and problem or nil
end

-- Returns the first two results of f(...), whose new files are accessible only to the current user.
local function privately(f, ...)
  local previous_mask = ffi.C.umask(tonumber("077", 8))
  local result, err = f(...)
  ffi.C.umask(previous_mask)
  return result, err
end

--- Like os.tmpname, but creates the file in the directory TMPDIR if that is possible.
---@return string path
function fs.temp_file()
  local directory = input.variable "TMPDIR" or ""
  local template = directory .. "/neap_" .. ("X"):rep(6)
  local path = ffi.new("char[?]", #template + 1, template)
  local fd = directory ~= "" and ffi.C.neap_fs_mkstemp(path) or -1
  if fd < 0 then return os.tmpname() end
  ffi.C.neap_fs_close(fd)
  return ffi.string(path)
end

--- Creates or replaces a file. Also reports errors that only show on close, such as a full disk.
---@param path string
---@param contents string
---@return true? ok
---@return string? error includes the path
function fs.write_file(path, contents)
  local file, open_error = io.open(path, "wb")
  if not file then return nil, open_error end
  local _, write_error = file:write(contents)
  local _, close_error = file:close()
  local err = write_error or close_error
  if err then return nil, ("%s: %s"):format(path, err) end
  return true
end

--- Returns the absolute path of a file, without symbolic links.
---@param path string
---@return string? path nil if the file does not exist
function fs.real_path(path)
  local buffer = ffi.new("char[?]", fs.PATH_MAX)
  return ffi.C.neap_fs_realpath(path, buffer) ~= nil and ffi.string(buffer) or nil
end

--- Returns a path that names the same file after a change of the working directory. Symbolic links
--- in `path` are kept.
---@param path string
---@return string path
function fs.absolute(path)
  local directory = not path:find "^/" and fs.real_path "."
  return directory and directory:gsub("/$", "") .. "/" .. path or path
end

--- Creates or replaces a file atomically, and keeps the permissions of an existing one.
---@param path string
---@param contents string
---@param check fun(temporary:string):string? may reject the complete file by returning an error
---@return true? ok
---@return string? error
function fs.replace_file(path, contents, check)
  local temporary = ("%s.%d.tmp"):format(path, core.pid())
  os.remove(temporary)
  local file, err = io.open(temporary, "wbx") -- Exclusive, so that a planted link is not followed.
  if not file then return nil, path .. err:sub(#temporary + 1) end
  local fd, permissions = ffi.C.neap_fs_fileno(file), select(2, core.file_type(path))
  if permissions then ffi.C.neap_fs_fchmod(fd, permissions) end
  err = select(2, file:write(contents)) or select(2, file:flush())
    or ffi.C.neap_fs_fsync(fd) ~= 0 and "cannot write to the disk"
  file:close()
  err = err and ("%s: %s"):format(path, err) or check(temporary)
    or select(2, os.rename(temporary, path))
  if not err then return true end
  os.remove(temporary)
  return nil, err
end

--- Like fs.write_file, but a new file is accessible only to the current user.
function fs.write_private_file(path, contents) return privately(fs.write_file, path, contents) end

--- Like fs.write_private_file, but a failure leaves an existing file as it was.
function fs.replace_private_file(path, contents)
  if fs.type(path) == "other" then return fs.write_file(path, contents) end -- Such as a pipe.
  return privately(fs.replace_file, fs.real_path(path) or path, contents, function() end)
end

--- Like io.open, but a new file is accessible only to the current user.
function fs.open_private(path, mode) return privately(io.open, path, mode) end

--- Returns the type of a directory entry, following symbolic links.
---@param path string
---@return string? type "file", "directory" or "other"; nil if the path does not exist
function fs.type(path)
  return (core.file_type(path))
end

--- Lists a directory, omitting names that start with a dot.
---@param directory string
---@return string[] names sorted; empty if the directory cannot be read
function fs.list(directory)
  local names = core.list_directory(directory)
  table.sort(names)
  return names
end

--- Lists the files in a directory and its subdirectories, in a fixed order.
---@param directory string
---@param pattern string Lua pattern that a file's name must match
---@return string[] paths each starts with `directory`
function fs.find(directory, pattern)
  local paths = {}
  local function visit(parent)
    for _, name in ipairs(fs.list(parent)) do
      local path = parent .. "/" .. name
      if fs.type(path) == "directory" then
        visit(path)
      elseif name:find(pattern) then
        paths[#paths + 1] = path
      end
    end
  end
  visit(directory)
  return paths
end

--- Creates a directory and any missing parents, like `mkdir -p`.
---@param path string
---@return true? ok
---@return string? error
function fs.make_directory(path)
  if fs.type(path) == "directory" then return true end
  local parent = path:match "^(.*[^/])/+[^/]+/*$"
  if parent then fs.make_directory(parent) end
  if ffi.C.neap_fs_mkdir(path, DIRECTORY_MODE) == 0 then return true end
  return nil, errors.strerror(ffi.errno())
end

--- Creates an empty file and any missing parent directories, accessible only to the current user.
--- An existing file is left unchanged.
---@param path string
---@return true? ok
---@return string? error
function fs.create_private_file(path)
  privately(fs.make_directory, path:match "^(.+)/" or ".")
  local file, err = fs.open_private(path, "a")
  if not file then return nil, err end
  return file:close()
end

return fs
