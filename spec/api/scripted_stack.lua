-- luacheck: globals extend before scripted
return extend("lan", { before("rsvp", scripted {}) })
