-- The key under which a channel stores its private state: channel[PRIVATE].
--
-- Applications may add their own fields to a channel, and layer names are fields too, so the key is
-- a unique table rather than a string. channel/init.lua describes the state. Tools read it through
-- introspect.lua.

return setmetatable({}, { __tostring = function() return "(private)" end })
