-- luacheck: globals extend before probe
return extend("bare", { before("udp", probe {}) })
