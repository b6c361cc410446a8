"""MkDocs hooks that make a site from documents that are written to be read in the repository.

The pages are copied to a temporary directory, starting with README.md and following the links. A
link to a source file or a directory gets a page that shows it. The headings and lists of
guides/README.md are the navigation.
"""

import collections
import html
import json
import logging
import os
import re
import shutil
import tempfile
from pathlib import Path

import markdown
from mkdocs.exceptions import PluginError

ROOT = Path(__file__).resolve().parents[3]
CONTENTS = "examples/guides/README.md"
IMAGES = {".png", ".svg"}
LANGUAGES = {".c": "c", ".h": "c", ".def": "c", ".lua": "lua", ".sh": "sh", ".py": "python",
             ".yaml": "yaml", ".yml": "yaml", ".conf": "nginx", ".service": "ini"}
LINK = re.compile(r"(?<=\]\()[\w./-]+(?=(?:#[\w-]*)?\))")
REPL_INPUT = re.compile(r'<span class="go">(neap&gt; )(.*)</span>')  # Pygments takes it for output.
LIST_ITEM = re.compile(r" *(?:[-*]|\d+\.) +")

staging = tempfile.TemporaryDirectory()
source_pages = {}  # The HTML of the pages that show source files and directories, by staged name.
anchors = collections.Counter()  # Of the current page.


# ---- GitHub's Markdown ----

def github_anchor(heading, _separator):
    anchor = re.sub(r"[^\w -]", "", html.unescape(heading).lower()).replace(" ", "-")
    earlier = anchors[anchor]
    anchors[anchor] += 1
    return f"{anchor}-{earlier}" if earlier else anchor


class WithoutHtml(markdown.Extension):
    """Shows text such as <name> as it is."""

    def extendMarkdown(self, md):
        md.preprocessors.deregister("html_block")
        md.inlinePatterns.deregister("html")


def convert(text, convert_link):
    """Translates GitHub's Markdown to that of MkDocs, and passes links through convert_link.

    MkDocs needs a blank line before a list, four spaces for each level of a list, and indented
    instead of fenced code in a list. It does not unescape a | in the code of a table.
    """
    lines, indents, in_code = [], [], False  # `indents` has the text column of each open item.
    for line in text.split("\n"):
        column = len(line) - len(line.lstrip())
        follows_text = bool(lines and lines[-1].strip())
        item = not in_code and LIST_ITEM.match(line)
        if item and not indents and (column >= 4 or follows_text and re.match(r"(?!1\.)\d", line)):
            item = None  # Indented code, or a sentence that ends with a number.
        if item and not indents and follows_text:
            lines.append("")
        if line.strip() and not in_code and (item or not follows_text):
            indents = [indent for indent in indents if indent <= column]
        if indents:
            line = "    " * len(indents) + line[min(column, indents[-1]):]
        if item:
            indents.append(item.end())

        if line.lstrip().startswith("```"):
            in_code = not in_code
            line = "" if indents else line
        elif in_code:
            line = "    " + line if indents else line
        else:
            line = LINK.sub(lambda match: convert_link(match[0]), line)
            if line.startswith("|"):
                line = re.sub(r"`[^`]*`", lambda match: match[0].replace("\\|", "|"), line)
        lines.append(line)
    return "\n".join(lines)


# ---- Collecting the pages ----

def is_document(path):
    return path.suffix == ".md"


def staged_name(path):
    """Returns the name in the staging directory. MkDocs would ignore one that starts with a dot."""
    name = re.sub(r"(^|/)\.", r"\1dot-", path.relative_to(ROOT).as_posix())
    if path.is_dir():
        return name + "/files.md"
    return name if is_document(path) or path.suffix in IMAGES else name + ".md"


def read_page(path):
    """Returns a document, or a page that shows a source file or lists a directory."""
    if is_document(path):
        return path.read_text("utf-8")
    title = f"# `{path.relative_to(ROOT)}`\n\n"
    if path.is_dir():
        names = [entry.name + "/" * entry.is_dir() for entry in sorted(path.iterdir())
                 if not entry.name.startswith(".") and entry.suffix not in (".o", ".so")]
        return title + "".join(f"- [`{name}`]({name})\n" for name in names)
    code = path.read_text("utf-8", errors="replace").rstrip()
    return f"{title}~~~~~~~~{LANGUAGES.get(path.suffix, 'text')}\n{code}\n~~~~~~~~\n"


def stage(path, staged):
    """Copies a page and all that it links to, except for the paths in the set `staged`."""
    if path in staged:
        return
    staged.add(path)
    name = staged_name(path)
    copy = Path(staging.name, name)
    copy.parent.mkdir(parents=True, exist_ok=True)
    if path.suffix in IMAGES:
        shutil.copyfile(path, copy)
        return

    def convert_link(link):
        target = ((path if path.is_dir() else path.parent) / link).resolve()
        if not target.exists():
            return link  # MkDocs reports it, unless it is code that only resembles a link.
        stage(target, staged)
        return os.path.relpath(Path(staging.name, staged_name(target)), copy.parent)

    text = read_page(path)
    if is_document(path) or path.is_dir():
        text = convert(text, convert_link)
    if not is_document(path):
        source_pages[name] = None
    copy.write_text(text, "utf-8")


def navigation():
    sections = [{"Overview": "README.md"}, {"Contents": CONTENTS}]
    for section in (ROOT / CONTENTS).read_text("utf-8").split("\n## ")[1:]:
        pages = [{title: os.path.normpath(Path(CONTENTS).parent / link)}
                 for title, link in re.findall(r"^- \[(.+?)\]\((.+?)\)", section, re.MULTILINE)]
        if not pages:
            raise PluginError(f"{CONTENTS}: each section must have a list of links")
        sections.append({section.split("\n")[0]: pages})
    return sections


# ---- Hooks ----

def is_worth_logging(record):
    return "not included in the" not in record.getMessage()  # No source page is in the navigation.


def on_config(config):
    logging.getLogger("mkdocs.structure.nav").addFilter(is_worth_logging)
    staged = set()
    for name in "README.md", CONTENTS:
        stage(ROOT / name, staged)
    config["docs_dir"] = staging.name
    config["nav"] = navigation()
    config["markdown_extensions"].append(WithoutHtml())
    config["mdx_configs"]["toc"]["slugify"] = github_anchor
    return config


def on_page_markdown(text, **_):
    anchors.clear()
    return text


def on_page_content(content, page, **_):
    """Marks the REPL's prompts, and hides source pages from the search plug-in."""
    if page.file.src_uri not in source_pages:
        return REPL_INPUT.sub(r'<span class="gp">\1</span>\2', content)
    source_pages[page.file.src_uri] = content
    return ""


def on_page_context(context, page, **_):
    """Restores a source page. The search plug-in's handler has already run."""
    page.content = source_pages.get(page.file.src_uri, page.content)
    return context


def on_post_build(config):
    """Turns the search index into a script, because a page cannot fetch a local JSON file."""
    index = Path(config["site_dir"], "search/search_index.json")
    sections, page = [], None
    for entry in json.loads(index.read_text("utf-8"))["docs"]:
        if "#" not in entry["location"]:
            page = entry["title"]  # Its text is that of the sections that follow.
        else:
            sections.append({"url": entry["location"], "page": page,
                             "title": entry["title"].removesuffix("#"), "text": entry["text"]})
    index.with_name("index.js").write_text(f"const SECTIONS = {json.dumps(sections)};\n")
    index.unlink()
