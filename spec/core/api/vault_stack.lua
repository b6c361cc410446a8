-- luacheck: globals extend before plugin
return extend("bare", { before("udp", plugin "../../support/fixtures/lua_vault.lua" {}) })
