/* Live times, refreshes, filters and dialogs. Every page also works without this script. */
"use strict";

const SECOND = 1000;
const TYPING_DELAY = 250;
const PART_HEADER = "X-Part";
const UNITS = [["d", 86400], ["h", 3600], ["min", 60], ["s", 1]];
const MESSAGE_DURATION = 6 * SECOND;
const PIPELINE_INTERVAL = 5 * SECOND;
const BANNER_ADDRESS = new URL("../maintenance", document.currentScript.src);  // keeps a proxy's path prefix
const COOKIE_OPTIONS = `path=${document.currentScript.dataset.value}; max-age=31536000; samesite=lax`;

/* Set the theme before the browser draws the page, so that it does not flash. */
const theme = (document.cookie.match(/(?:^|; )theme=(\w+)/) || [])[1]
  || (matchMedia("(prefers-color-scheme: dark)").matches ? "dark" : "light");
document.documentElement.dataset.bsTheme = theme;

/* The server draws the axes of charts in this time zone. */
const zone = Intl.DateTimeFormat().resolvedOptions().timeZone || "UTC";
document.cookie = `zone=${zone}; ${COOKIE_OPTIONS}`;

function roundedDuration(seconds) {
  const [name, size] = UNITS.find(([, each]) => seconds >= each) || ["s", 1];
  return seconds < 1 ? "now" : `${Math.floor(seconds / size)} ${name}`;
}

const format = (options) => new Intl.DateTimeFormat("en-GB", {hourCycle: "h23", ...options});
const time = format({hour: "2-digit", minute: "2-digit", second: "2-digit"});
const minute = format({hour: "2-digit", minute: "2-digit"});
const day = format({weekday: "short", day: "numeric", month: "short"});
const weekday = format({weekday: "short"});
const date = format({day: "numeric", month: "short"});
const year = format({year: "numeric"});
const exact = format({dateStyle: "full", timeStyle: "long"});

/* Today's times have no date. Times of other years have the year, and those of other days may have no seconds. */
function dateAndTime(at, hasSeconds = true) {
  const now = new Date(Date.now() + clockOffset);
  const isToday = day.format(at) === day.format(now);
  const parts = isToday ? [] : [day.format(at).replace(",", "")];
  if (year.format(at) !== year.format(now)) parts.push(year.format(at));
  return [...parts, (isToday || hasSeconds ? time : minute).format(at)].join(" ");
}

/* A shorter form without seconds: 03:05 today, Wed 22:08 in the last days, otherwise 16 Dec. */
function shortTime(at) {
  const now = new Date(Date.now() + clockOffset);
  if (day.format(at) === day.format(now)) return minute.format(at);
  return now - at < 6 * 86400 * SECOND ? `${weekday.format(at)} ${minute.format(at)}` : date.format(at);
}

/* Difference to the server's clock, so that countdowns are right even if the clock of this computer is wrong. */
let clockOffset = ignoreSmallOffset(Number(document.documentElement.dataset.now) - Date.now());

/* When the data of the page was read. A time that has passed since then is not known to be overdue. */
let readAt = Number(document.documentElement.dataset.now);

function ignoreSmallOffset(by) {
  return Math.abs(by) > 5 * SECOND ? by : 0;
}

function updateTime(element) {
  const at = Date.parse(element.dateTime);
  const seconds = (at - Date.now() - clockOffset) / SECOND;
  const away = roundedDuration(Math.abs(seconds));
  const relative = away === "now" ? "now" : seconds > 0 ? `in ${away}` : `${away} ago`;
  const shown = {
    ago: () => `${dateAndTime(at, false)} · ${relative}`,
    age: () => relative,
    in: () => (seconds > 0 ? relative : readAt - at < 10 * SECOND ? "due" : `${away} overdue`),
    for: () => (seconds <= -86400 ? away : new Date(Math.max(0, -seconds) * SECOND).toISOString().slice(seconds > -3600 ? 14 : 11, 19)),
    clock: () => dateAndTime(at),
    since: () => `${shortTime(at)} · ${away}`,
    minute: () => shortTime(at),
  }[element.dataset.as]();
  if (element.textContent !== shown) element.textContent = shown;
  if (!element.title) element.title = exact.format(at);
}

function updateTimes() {
  if (document.hidden) return;
  document.querySelectorAll("time[datetime]").forEach(updateTime);
}

/* "Select all" also applies to the rows that arrive after the click. The parser reports each element by itself. */
function tickLateRows(changes) {
  const name = document.querySelector("[data-all]:checked")?.dataset.all;
  if (!name) return;
  for (const node of changes.flatMap((change) => [...change.addedNodes])) {
    if (node.type === "checkbox" && node.name === name) node.checked = true;
  }
}

/* A browser draws a page while it still arrives. Shorten the times before that, or the columns of tables would jump. */
const arrivals = new MutationObserver((changes) => {
  updateTimes();
  tickLateRows(changes);
});
arrivals.observe(document.documentElement, {childList: true, characterData: true, subtree: true});

/* Fetch a block of the page and update it, unless it has not changed or a later request was sent. */
const shownTexts = new Map();
const requestNumbers = new Map();
const TIMEOUT = 10 * SECOND;

async function refresh(part, address, {holdsRows = false, ...options} = {}) {
  const place = document.getElementById(part);
  const number = (requestNumbers.get(part) || 0) + 1;
  requestNumbers.set(part, number);
  place.ariaBusy = "true";
  try {
    const answer = await fetch(address, {
      ...options, headers: {[PART_HEADER]: part}, credentials: "same-origin", redirect: "manual", cache: "no-cache",
      signal: AbortSignal.timeout(TIMEOUT),
    });
    const isSignedOut = answer.type === "opaqueredirect";
    if (isSignedOut && !options.method && !document.querySelector("form[method=post]:popover-open")) return location.reload();
    if (isSignedOut) return showConnectionProblem("Session expired. Submit the form to sign in. Your input is kept.");
    if (!answer.ok) throw new Error(answer.statusText);
    const text = await answer.text();
    if (requestNumbers.get(part) !== number) return undefined;
    clockOffset = ignoreSmallOffset(Date.parse(answer.headers.get("Date")) - Date.now());
    showConnectionProblem("");
    showIncidentCount(answer.headers.get("X-Incidents"));
    updateBanner(answer.headers.get("X-Banner"));
    if ((holdsRows || part === "live") && isDialogOpen()) return undefined;  // it was opened meanwhile
    if (part === "live") noteReading(answer.headers.get("X-As-Of"));
    if (holdsRows && shownTexts.get(part) === text) return undefined;
    shownTexts.set(part, text);
    return updateBlock(place, text, holdsRows);
  } catch {
    return showConnectionProblem("Connection lost. Retrying…");
  } finally {
    if (requestNumbers.get(part) === number) place.ariaBusy = "false";
  }
}

/* Forms send the time of the data that the page shows, so that their actions leave out the items that came later. */
function noteReading(asOf) {
  readAt = Date.now() + clockOffset;
  document.querySelectorAll("[name=as_of]").forEach((each) => { each.value = asOf ?? ""; });
}

/* Fetch the banner if a maintenance has started, changed or ended. */
function updateBanner(hash) {
  const banner = document.getElementById("banner");
  if (hash === null || hash === banner.dataset.value) return;
  banner.dataset.value = hash;
  refresh("banner", BANNER_ADDRESS);
}

function showConnectionProblem(text) {
  const status = document.getElementById("alive");
  if (status.textContent !== text) status.textContent = text;
}

/* Show the number of open incidents in the navigation, and in the title and icon of the tab. */
function showIncidentCount(number) {
  if (number === null) return;
  document.querySelectorAll("[data-open]").forEach((each) => { each.textContent = Number(number) || ""; });
  const icon = document.querySelector("link[rel=icon]");
  icon.href = icon.href.replace(/\w+\.svg/, Number(number) ? "failing.svg" : "punctual.svg");
  document.title = (Number(number) ? `(${number}) ` : "") + document.title.replace(/^\(\d+\) /, "");
}

/* Keep the rows of a list in place, because the reader may be about to click one. A button shows the current list.
   New rows at the end appear at once, because they move no other row. */
function holdRows(place, wanted) {
  const [shown, rows, button] = [place.querySelector("tbody"), wanted.querySelector("tbody"), wanted.querySelector("#fresh")];
  if (!shown || !rows || !button) return;
  if ([...shown.children].every((row, index) => row.dataset.key === rows.children[index]?.dataset.key)) return;
  const fresh = new Map([...rows.children].map((row) => [row.dataset.key, row]));
  rows.replaceChildren(...[...shown.children].map((row) => fresh.get(row.dataset.key) || staleRow(row)));
  for (const row of shown.children) fresh.delete(row.dataset.key);
  button.disabled = false;
  button.textContent = fresh.size ? `${fresh.size} new ${button.dataset.value}${fresh.size === 1 ? "" : "s"}` : "Update the list";
}

/* Copy a row that has left the list. Remove its countdown, which would soon show "overdue". */
function staleRow(row) {
  const copy = row.cloneNode(true);
  copy.classList.add("gone");
  copy.querySelector(".next time")?.replaceWith("–");
  return copy;
}

function updateBlock(place, text, holdsRows) {
  const wanted = document.createElement("template");
  wanted.innerHTML = text;
  if (holdsRows) holdRows(place, wanted.content);
  const fields = () => place.querySelectorAll("input:not([type=checkbox]), select");
  fields().forEach((each) => typed.set(each.name, each.value));
  const logs = [...place.querySelectorAll(".log")].filter((log) => log.scrollTop + log.clientHeight > log.scrollHeight - 4);
  syncChildren(place, wanted.content);
  const title = place.querySelector("#tab-title")?.textContent;
  if (title) document.title = document.title.replace(/^(\(\d+\) )?.*( · [^·]*)$/s, (_, count, name) => (count ?? "") + title + name);
  logs.forEach((log) => { log.scrollTop = log.scrollHeight; });  // follow the output while its end is in view
  fields().forEach((each) => { if (typed.get(each.name)) each.value = typed.get(each.name); });
  updateTimes();
}

/* Change the nodes of `place` to those of `wanted`. Nodes that stay keep their focus, selection, scroll position and
   check marks. Elements with a `data-key`, such as rows, are matched by it, others by their position. */
function syncChildren(place, wanted) {
  const key = (node) => node.dataset?.key;
  const keys = new Set([...wanted.childNodes].map(key));
  for (const own of [...place.children]) if (key(own) && !keys.has(key(own))) own.remove();
  const known = new Map([...place.children].map((own) => [key(own), own]));
  let at = place.firstChild;
  for (const node of [...wanted.childNodes]) {
    const own = key(node) ? known.get(key(node)) : at;
    if (!own || own.nodeName !== node.nodeName || key(own) !== key(node)) {
      place.insertBefore(node, at);
      continue;
    }
    if (own === at) at = at.nextSibling;
    else place.insertBefore(own, at);
    if (own.nodeType === Node.TEXT_NODE && own.data !== node.data) own.data = node.data;
    if (own.nodeType === Node.ELEMENT_NODE && !own.isEqualNode(node)) syncElement(own, node);
  }
  while (at) {
    const next = at.nextSibling;
    at.remove();
    at = next;
  }
}

function syncElement(own, node) {
  if (own.dataset.source) return;  // it is fetched separately
  if (own.nodeName === "TIME" && own.dateTime === node.dateTime) return;  // `updateTime` has changed its text
  for (const {name} of [...own.attributes]) {
    if (!node.hasAttribute(name) && name !== "open") own.removeAttribute(name);  // the reader may have opened it
  }
  for (const {name, value} of node.attributes) if (own.getAttribute(name) !== value) own.setAttribute(name, value);
  syncChildren(own, node);
}

/* Text of argument fields by name. It is restored when the user changes the target and then changes it back. */
const typed = new Map();

/* An open dialog must act on the rows and numbers that it shows, so it holds back live updates. */
function isDialogOpen() {
  return Boolean(document.querySelector("dialog[open], #live :popover-open"));
}

function refreshRegularly() {
  const place = document.querySelector("#live[data-every]");
  const every = place ? Number(place.dataset.every) * SECOND : 0;
  if (!every) return;
  const refreshIfVisible = () => {
    if (place.ariaBusy === "true") return;  // it would replace the request of a filter, and keep the unfiltered rows
    if (document.hidden || isDialogOpen()) return;
    refresh("live", location.href, {holdsRows: true});
  };
  setInterval(refreshIfVisible, every);
  document.addEventListener("visibilitychange", refreshIfVisible);
}

/* The pipeline needs more queries than the rest of its page, so it has its own address and interval. */
function refreshPipeline() {
  const place = document.querySelector("#pipeline[data-source]");
  if (!place || place.ariaBusy === "true" || document.hidden || isDialogOpen()) return;
  refresh("pipeline", place.dataset.source, {holdsRows: true});
}

function debounce(step, wait) {
  let timer = 0;
  return (...given) => { clearTimeout(timer); timer = setTimeout(step, wait, ...given); };
}

/* Apply filters while the user types, and update the address so that it can be bookmarked and shared. */
function watchFilters() {
  document.querySelectorAll("form[data-part]").forEach((form) => {
    const applyFilters = () => {
      const query = new URLSearchParams([...new FormData(form)].filter(([, value]) => value));
      history.replaceState(null, "", `?${query}`);
      refresh(form.dataset.part, location.href);
    };
    form.addEventListener("input", debounce(applyFilters, TYPING_DELAY));
    form.addEventListener("submit", (event) => {
      event.preventDefault();
      if (form.matches(":popover-open")) form.hidePopover();
      applyFilters();
    });
  });
}

/* The ID of the key or person that this page was made for. */
const actor = document.documentElement.dataset.actor;

/* Back can show a page as it was left. Load it again if another person has signed in since, to drop its input. */
addEventListener("pageshow", (event) => {
  if (!actor) return;
  try {
    if (event.persisted && sessionStorage.getItem("actor") !== actor) location.replace(location.pathname + location.search);
    else sessionStorage.setItem("actor", actor);
  } catch {
    // the storage is full or turned off
  }
});

/* Remove a value from the storage of this tab, and return it. Return null if it is missing or the storage is off. */
function takeStored(name) {
  try {
    const text = sessionStorage.getItem(name);
    sessionStorage.removeItem(name);
    return JSON.parse(text);
  } catch {
    return null;
  }
}

function unfold(field) {
  field.closest("details")?.setAttribute("open", "");
}

/* Whether a command has a line break that is neither quoted nor continued. Without a shell, the server rejects it. */
function isScript(command) {
  const joined = command.trim().replaceAll("\\\n", "");
  return joined.replace(/\\.|'[^']*'?|"(?:\\.|[^"\\])*"?/gs, "_").includes("\n");
}

/* Tick "Run in a shell" for as long as the command is a script. A choice of the user or of the stored task stays. */
function tickShell({target: field}) {
  const [box, note] = [field.form?.elements.in_shell, document.getElementById("shell-note")];
  if (!box) return;
  if (field === box) {
    box.dataset.chosen = "yes";
    note.textContent = "";
  }
  if (field.name !== "command" || box.dataset.chosen || isScript(field.defaultValue)) return;
  if (box.checked && !note.textContent) return;  // this function has not ticked it
  if (box.checked === isScript(field.value)) return;
  box.checked = !box.checked;
  note.textContent = box.checked ? "Ticked, because the command has several lines." : "";
}

/* Ask before an action. `data-ask` has a question and its consequence. {n} stands for the number of ticked rows. */
function confirmAction(event, question) {
  const dialog = document.getElementById("ask");
  const form = event.target;
  const button = event.submitter;
  const boxes = [...form.elements].filter((each) => each.type === "checkbox" && each.checked);
  const ticked = Number(boxes.find((each) => each.name === "matching")?.dataset.value ?? boxes.length);
  const names = boxes.map((each) => each.dataset.name).filter(Boolean).slice(0, 5);
  const others = names.length && ticked > names.length ? ` and ${ticked - names.length} more` : "";
  dialog.querySelector(".names").textContent = names.join(", ") + others;
  const [, title, text] = question.replace(/\{n\} (\w+)s\b/, (_, noun) => `${ticked} ${noun}${ticked === 1 ? "" : "s"}`).match(/^([^?]*)\??\s*(.*)$/s);
  event.preventDefault();
  dialog.querySelector("h2").textContent = `${title}?`;
  dialog.querySelector(".muted").textContent = text;
  dialog.querySelector(".primary").textContent = title;
  dialog.querySelector(".primary").classList.toggle("danger", Boolean(button?.classList.contains("danger")));
  dialog.returnValue = "";
  dialog.onclose = () => {
    if (dialog.returnValue !== "yes") return;
    form.dataset.confirmed = "";
    form.requestSubmit(button);
  };
  dialog.showModal();
}

/* Copy the text of an element. Browsers offer `navigator.clipboard` only over HTTPS and on localhost. */
async function copy(button) {
  const source = document.getElementById(button.dataset.copy);
  if (navigator.clipboard) {
    await navigator.clipboard.writeText(source.innerText);
  } else {
    getSelection().selectAllChildren(source);
    document.execCommand("copy");
  }
  whenComplete("said", () => showMessage("Copied."));
}

function download(button) {
  const link = document.createElement("a");
  link.href = URL.createObjectURL(new Blob([document.getElementById(button.dataset.download).innerText]));
  link.download = button.dataset.name;
  link.click();
}

function showMessage(text) {
  const line = document.createElement("p");
  line.className = "said";
  line.textContent = text;
  document.getElementById("said").append(line);
  setTimeout(() => line.remove(), MESSAGE_DURATION);
}

/* Shortcuts: / searches, j and k open the next and the previous run. They are off while the user types. */
function handleShortcut(event) {
  const typing = event.target.closest("input, textarea, select, dialog") || event.ctrlKey || event.metaKey || event.altKey;
  const place = typing ? null : document.querySelector(`[aria-keyshortcuts="${CSS.escape(event.key)}"]`);
  if (!place) return;
  event.preventDefault();
  if (place.matches("input")) place.focus();
  else place.click();
}

/* Ignore the second click of a double click. The server does so too, by the field `once`. */
function sendOnce(event) {
  const form = event.target;
  if (event.defaultPrevented || form.getAttribute("method") !== "post") return;
  if (form.ariaBusy) event.preventDefault();
  form.ariaBusy = "true";
  if (event.submitter) event.submitter.ariaDisabled = "true";  // a disabled button would not send its value
  setTimeout(enableForms, TIMEOUT);  // the reader may have stopped the request
}

function enableForms() {
  document.querySelectorAll("form[aria-busy], [aria-disabled]").forEach((each) => { each.ariaBusy = each.ariaDisabled = null; });
}

/* After Back, sending a form again is a new action. */
addEventListener("pageshow", () => {
  enableForms();
  document.querySelectorAll("[name=once]").forEach((each) => { each.value = crypto.getRandomValues(new Uint32Array(3)).join(); });
});

/* Open a menu below its button, or above it at the end of the window. */
function placeMenu({target: menu, newState}) {
  if (!menu.matches(".drop") || newState !== "open") return;
  const {top, bottom, right} = document.querySelector(`[popovertarget="${menu.id}"]`).getBoundingClientRect();
  const side = `${document.documentElement.clientWidth - Math.max(right, 220)}px`;
  menu.style.inset = bottom + 160 < innerHeight ? `${bottom + 4}px ${side} auto auto` : `auto ${side} ${innerHeight - top + 4}px auto`;
}

/* A link to a dialog opens it. A reload must not open it again. */
function openLinkedSheet() {
  const sheet = location.hash && document.getElementById(location.hash.slice(1));
  if (!sheet?.popover) return;
  history.replaceState(history.state, "", location.pathname + location.search);
  if (!sheet.matches(":popover-open")) sheet.showPopover();
}

function switchTheme() {
  const theme = document.documentElement.dataset.bsTheme === "dark" ? "light" : "dark";
  document.documentElement.dataset.bsTheme = theme;
  document.cookie = `theme=${theme}; ${COOKIE_OPTIONS}`;
}

/* Call `step` at once if the whole element with this ID has arrived, otherwise at the end of the page. */
function whenComplete(id, step) {
  let node = document.getElementById(id);
  while (node && !node.nextSibling) node = node.parentNode;
  if (node || document.readyState !== "loading") step();
  else document.addEventListener("DOMContentLoaded", step);
}

function asksForPassword() {
  return Boolean(document.querySelector("main [type=password]"));
}

/* A button works before its page has loaded. So this listens from the start, and the dialog stands before `main`. */
document.addEventListener("submit", (event) => {
  if (!asksForPassword()) keepForm(event.target);
  const back = event.target.elements.namedItem("back");
  if (back && event.target.id) back.value = location.pathname + location.search;  // filters may have changed it
  const question = event.submitter?.dataset.ask || event.target.dataset.ask;
  if (question && !("confirmed" in event.target.dataset)) confirmAction(event, question);
  delete event.target.dataset.confirmed;
  sendOnce(event);
});

document.addEventListener("beforetoggle", placeMenu, true);
document.addEventListener("keydown", handleShortcut);
document.addEventListener("input", tickShell);
document.addEventListener("click", (event) => {
  const button = event.target.closest("[data-copy], [data-download]");
  if (button) whenComplete(button.dataset.copy || button.dataset.download, () => (button.dataset.copy ? copy : download)(button));
  if (event.target.closest("#theme")) switchTheme();
  if (event.target.id === "fresh") refresh("live", location.href);
  const isPlain = !event.target.closest("a, td:has(input)") && !String(getSelection());
  if (isPlain) event.target.closest("tr.opens")?.querySelector("a").click();
});
document.addEventListener("change", (event) => {
  const matching = document.querySelector("[name=matching]");
  if (matching && event.target.type === "checkbox" && !event.target.checked) matching.checked = false;
  const name = event.target.dataset.all;
  if (!name) return;
  document.querySelectorAll(`input[name="${name}"]`).forEach((box) => { box.checked = event.target.checked; });
});

document.addEventListener("DOMContentLoaded", openLinkedSheet);
document.addEventListener("DOMContentLoaded", () => {
  document.getElementById("zone").textContent = zone;
  tickLateRows(arrivals.takeRecords());
  arrivals.disconnect();
  updateTimes();
  setInterval(updateTimes, SECOND);
  document.addEventListener("visibilitychange", updateTimes);
  refreshRegularly();
  refreshPipeline();
  setInterval(refreshPipeline, PIPELINE_INTERVAL);
  document.addEventListener("visibilitychange", refreshPipeline);
  watchFilters();
  document.getElementById("continue")?.submit();
  if (!asksForPassword()) restoreForm();
  takeStored("held");  // renewal.js leaves it behind if the renewal fails
  document.querySelectorAll(".ending").forEach((log) => { log.scrollTop = log.scrollHeight; });
  document.querySelectorAll(".said:not(.lasting)").forEach((line) => setTimeout(() => line.remove(), MESSAGE_DURATION));
});
