-- Fetches releases of JGroups with Maven, and compiles Java programs for them. Everything is kept
-- in the build tree, in jgroups/VERSION/. Several processes may use this module at the same time.

local build = require "support.build"

local jgroups = {}

--- The releases that Neap is tested with, the newest first.
jgroups.VERSIONS = { "5.5.9", "5.4.13" }

local PREPARE = [[
set -e
mkdir -p $dir
exec 9>$dir/lock
flock 9
if [ ! -d $dir/xml ]; then
  mvn -B -q dependency:copy -Dartifact=org.jgroups:jgroups:$version.Final -DoutputDirectory=$dir
  (mkdir -p $dir/new && cd $dir/new && jar xf ../$jar $(jar tf ../$jar | grep '^[^/]*\.xml$'))
  mv $dir/new $dir/xml
fi
if [ -n "$library" ] && [ ! -d $libs ]; then
  mvn -B -q dependency:copy -Dartifact=$library -DoutputDirectory=$libs.new
  mv $libs.new $libs
fi
if [ ! $dir/$class.class -nt $source ]; then javac --release 25 -cp "$path" -d $dir $source; fi]]

local function directory(version) return ("%s/jgroups/%s"):format(build.dir, version) end

--- Compiles a Java program if it has changed. The first call for a version needs the network.
---@param source string path of a file with one public class
---@param library? string a further Maven artifact that it needs
---@return string|nil class_path
---@return string? problem
function jgroups.compile(version, source, library)
  for _, program in ipairs { "java", "javac", "mvn" } do
    if select(2, build.run("command -v " .. program)) ~= 0 then
      return nil, program .. " is not installed"
    end
  end
  local names = { version = version, source = source, class = source:match "(%w+)%.java$",
    dir = directory(version), jar = ("jgroups-%s.Final.jar"):format(version),
    library = library or "" }
  names.libs = ("%s/%s"):format(names.dir, names.library:gsub(":", "-"))
  names.path = ("%s/%s%s"):format(names.dir, names.jar, library and ":" .. names.libs .. "/*" or "")
  local text, code = build.run(("(%s)"):format((PREPARE:gsub("%$(%a+)", names))))
  if code == 0 then return names.path .. ":" .. names.dir end
  return nil, ("cannot prepare JGroups %s: %s"):format(version, text)
end

--- Returns the path of a copy of an XML file in the jar. It exists after jgroups.compile.
function jgroups.xml_path(version, name) return ("%s/xml/%s"):format(directory(version), name) end

return jgroups
