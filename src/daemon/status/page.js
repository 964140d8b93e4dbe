// Sorts and filters the addresses, and updates the page in place. It only moves elements that the node has rendered.
"use strict";

const FIRST_ROWS = 15;
// Laying out thousands of rows would block the browser for seconds.
const MORE_ROWS = 500;
const REFRESH_MS = 1000 * document.querySelector("main").dataset.refresh;

const table = document.querySelector("#addresses table");
const filter = document.querySelector("#addresses input");
const count = document.querySelector("#addresses output");
const showMore = document.getElementById("show-more");
const stale = document.getElementById("stale");
const collator = new Intl.Collator("en", { numeric: true });

// The markup that each element last got from the node.
const received = new Map();
let rows = [];
let limit = FIRST_ROWS;
let updated = new Date();

function drawRows() {
  const words = filter.value.toLowerCase().split(/\s+/);
  const matches = rows.filter(row => words.every(word => row.text.includes(word)));
  const header = table.querySelector("[aria-sort]");
  if (header) {
    const column = header.cellIndex;
    const sign = header.getAttribute("aria-sort") === "ascending" ? 1 : -1;
    matches.sort((a, b) => sign * collator.compare(a.keys[column], b.keys[column]));
  }
  table.tBodies[0].replaceChildren(...matches.slice(0, limit).map(row => row.element));
  count.textContent = matches.length === rows.length ? rows.length : `${matches.length} of ${rows.length}`;
  showMore.hidden = matches.length <= limit;
}

// Cycles through ascending, descending and the node's order, which has the problems first.
function sortBy(header) {
  const previous = header.getAttribute("aria-sort");
  table.querySelector("[aria-sort]")?.removeAttribute("aria-sort");
  if (previous !== "descending") header.setAttribute("aria-sort", previous ? "descending" : "ascending");
  drawRows();
}

function readRow(element) {
  const cells = [...element.cells];
  const text = cells.map(cell => cell.textContent).join(" ").toLowerCase();
  return { element, text, keys: cells.map(cell => cell.dataset.rank ?? cell.textContent) };
}

// Calls `replace` only for new markup, so that a selection or the focus survives elsewhere.
function ifChanged(element, fresh, replace) {
  const markup = fresh.innerHTML;
  if (received.get(element) === markup) return;
  received.set(element, markup);
  replace();
}

function show(page) {
  document.title = page.title;
  const wasUnfolded = document.getElementById("more")?.open ?? false;
  for (const element of document.querySelectorAll("[data-live]")) {
    const fresh = page.getElementById(element.id);
    ifChanged(element, fresh, () => element.replaceChildren(...fresh.childNodes));
  }
  document.getElementById("more")?.toggleAttribute("open", wasUnfolded);

  const body = page.querySelector("#addresses tbody");
  ifChanged(table, body, () => {
    rows = [...body.rows].map(readRow);
    drawRows();
  });
}

async function refresh() {
  try {
    const response = await fetch(location.href, { signal: AbortSignal.timeout(2 * REFRESH_MS) });
    if (!response.ok) throw new Error(`HTTP ${response.status}`);
    const page = new DOMParser().parseFromString(await response.text(), "text/html");
    // The policy has the hashes of the script and the style, which another release may have changed.
    if (page.getElementById("policy")?.content !== document.getElementById("policy").content) return location.reload();
    show(page);
    updated = new Date();
    stale.hidden = true;
  } catch (error) {
    stale.textContent = `The node does not respond (${error.message}). This is its state at ${updated.toLocaleString()}.`;
    stale.hidden = false;
    document.title = `${document.querySelector("h1").textContent}: no response`;
  }
  setTimeout(refresh, REFRESH_MS);
}

for (const header of table.querySelectorAll("th")) {
  const button = document.createElement("button");
  button.append(...header.childNodes);
  button.addEventListener("click", () => sortBy(header));
  header.append(button);
}
// The query has the key.
for (const link of document.querySelectorAll("footer a")) link.search = location.search;
filter.hidden = false;
filter.addEventListener("input", drawRows);
showMore.addEventListener("click", () => {
  limit += MORE_ROWS;
  drawRows();
});
show(document);
setTimeout(refresh, REFRESH_MS);
