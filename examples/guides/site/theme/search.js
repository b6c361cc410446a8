// Searches the sections of all pages while the user types. A section must contain every word, also
// as part of a name such as channel:send. The index is loaded at the first search.
"use strict";

const MAX_RESULTS = 40, EXCERPT_BEFORE = 80, EXCERPT_AFTER = 160;
const query = document.getElementById("SiteQuery");
const results = document.getElementById("SiteResults");
const root = document.getElementById("SiteHome").href;
let indexLoaded;

function element(tag, ...children) {
  const node = document.createElement(tag);
  node.append(...children);
  return node;
}

function loadIndex() {
  return new Promise((resolve) => {
    const src = new URL("search/index.js", root);
    document.head.append(Object.assign(element("script"), { src, onload: resolve }));
  });
}

// Returns 0 if a word is missing. Words count most in a title, and the more of it they make up.
function score(section, words) {
  const title = section.title.toLowerCase(), text = section.text.toLowerCase();
  let total = 0;
  for (const word of words) {
    const count = text.split(word).length - 1;
    if (title.includes(word)) total += 10 + 10 * word.length / title.length;
    else if (count === 0) return 0;
    total += Math.log1p(count);
  }
  return total;
}

function excerpt(text, word) {
  const start = text.toLowerCase().indexOf(word), end = start + word.length;
  if (start < 0) return element("p", text.slice(0, EXCERPT_AFTER));
  const before = start > EXCERPT_BEFORE ? "…" + text.slice(start - EXCERPT_BEFORE, start)
    : text.slice(0, start);
  const after = text.slice(end, end + EXCERPT_AFTER)
    + (text.length > end + EXCERPT_AFTER ? "…" : "");
  return element("p", before, element("mark", text.slice(start, end)), after);
}

async function search() {
  await (indexLoaded ??= loadIndex());
  const words = query.value.toLowerCase().split(/\s+/).filter(Boolean);
  results.hidden = words.length === 0;
  const found = SECTIONS.map((section) => ({ ...section, score: score(section, words) }))
    .filter((section) => section.score > 0).sort((a, b) => b.score - a.score);
  const title = found.length === 1 ? "1 result" : `${found.length} results`;
  results.replaceChildren(element("h1", title));
  for (const section of found.slice(0, MAX_RESULTS)) {
    const link = Object.assign(element("a", section.title), { href: new URL(section.url, root) });
    results.append(element("h3", link, " ", element("small", section.page)),
      excerpt(section.text, words[0]));
  }
  if (found.length > MAX_RESULTS) results.append(`Only the first ${MAX_RESULTS} are shown.`);
  scrollTo(0, 0);
}

query.addEventListener("input", search);
// A link into the current page loads nothing, so the results must make way.
document.addEventListener("click", (event) => {
  if (event.target.closest("a")) results.hidden = true;
});
document.querySelector("#SitePages [aria-current]")?.scrollIntoView({ block: "nearest" });
