-- Replaces ./.busted for a spec that is started with `neap run`; see module_path.lua.

return { _all = { lpath = "", cpath = "" } }
