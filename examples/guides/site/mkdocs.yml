# The documentation as a site, for `make site`. hooks.py supplies the pages and the navigation.
site_name: Neap
docs_dir: theme # MkDocs wants a directory that exists before hooks.py replaces it.
site_dir: ../../../build/site
use_directory_urls: false # The site needs no server.
strict: true
hooks: [hooks.py]
plugins: [search]

# MkDocs' own themes can search only if they are served over HTTP.
theme:
  name: null
  custom_dir: theme
  locale: en
  static_templates: []
  include_search_page: false
  search_index_only: true

markdown_extensions:
  - sane_lists
  - codehilite: { guess_lang: false }
  - toc: { permalink: "#" }
