/* The task form: its preview, pasted curl commands and buttons that insert text. It uses punctual.js. */
"use strict";

const LOAD_DELAY = 500;  // because this preview takes a second to compute

function watchPreview(form) {
  const fetchPart = (part) => refresh(part, location.href, {method: "POST", body: new FormData(form)});
  const updateLoad = debounce(() => fetchPart("load"), LOAD_DELAY);
  const updateArguments = debounce(() => fetchPart("arguments"), TYPING_DELAY);
  const updatePreview = debounce(async () => {
    updateLoad();
    await fetchPart("preview");
    form.querySelectorAll("[data-for]").forEach((line) => {
      document.getElementById(line.dataset.for).replaceChildren(...line.cloneNode(true).childNodes);
    });
    const {name, overlap} = document.getElementById("call").dataset;
    document.getElementById("name").placeholder = name;
    if (form.elements.chooses_overlap.value) form.elements.overlap.value = overlap;
  }, TYPING_DELAY);
  updateLoad();
  window.addEventListener("focus", () => fetchPart("calendars"));  // another tab may have created one
  form.addEventListener("input", (event) => {
    event.target.removeAttribute("aria-invalid");
    if (event.target.name === "target") updateArguments();
    updatePreview();
  });
}

/* Examples replace the text of their field. Placeholders go to the cursor of the field that was used last. */
function watchButtons(form) {
  let lastField = null;
  form.addEventListener("focusin", (event) => {
    if (event.target.matches("textarea, [type=text]")) lastField = event.target;
  });
  form.addEventListener("click", (event) => {
    const button = event.target.closest("[data-put], [data-insert]");
    if (!button) return;
    const {put, value, insert} = button.dataset;
    const panel = button.closest(".panel");
    const usual = put ? form.elements[put] : panel.querySelector(insert.startsWith("secret.") ? "#headers, #env, #function_env" : "#body, #command, #function_kwargs");
    const field = !put && panel.contains(lastField) ? lastField : usual;
    if (put) field.value = value;
    else field.setRangeText(`{{${insert}}}`, field.selectionStart, field.selectionEnd, "end");
    field.focus();
    field.dispatchEvent(new Event("input", {bubbles: true}));
  });
}

/* The server reads the command. It travels in a hidden field, because the URL field would lose its line breaks. */
function watchPaste(form) {
  form.elements.url.addEventListener("paste", (event) => {
    const text = event.clipboardData.getData("text").trim();
    if (!/^(\$ )?(\/usr\/bin\/)?curl(\.exe)?\s/.test(text)) return;
    event.preventDefault();
    form.elements.curl.value = text;
    form.requestSubmit(form.querySelector("[name=look]"));
    form.elements.curl.value = "";
  });
}

/* These methods usually send a body, so its field appears. */
function watchMethod(form) {
  form.elements.method.addEventListener("change", (event) => {
    if (["POST", "PUT", "PATCH"].includes(event.target.value)) unfold(form.elements.body);
  });
}

/* A chosen name moves into the list of tasks to wait for. Enter must not send the form meanwhile.
   Unless the user has chosen a schedule, the task starts after the first one, as on the command line.
   The server then chooses the overlap policy too, until the user chooses either. */
function watchTaskPicker(form) {
  const picker = document.getElementById("pick-task");
  const list = form.elements.wait;
  let hasSchedule = form.elements.version.value !== "" || form.elements.kind.value !== "weekly";
  const {overlap, chooses_overlap: choosesOverlap} = form.elements;
  let hasOverlap = overlap.value !== "skip";
  overlap.addEventListener("input", () => {
    hasOverlap = true;
    choosesOverlap.value = "";
  });
  document.getElementById("kind").closest("fieldset").addEventListener("input", () => {
    hasSchedule = true;
    if (choosesOverlap.value) overlap.value = "skip";
    choosesOverlap.value = "";
  });
  const add = () => {
    const names = [...list.value.split("\n"), picker.value].map((name) => name.trim()).filter(Boolean);
    list.value = [...new Set(names)].join("\n");
    picker.value = "";
    if (!hasSchedule && names.length) {
      form.elements.kind.value = "after";
      form.elements.predecessor.value = names[0];
      if (!hasOverlap) choosesOverlap.value = "y";
    }
    list.dispatchEvent(new Event("input", {bubbles: true}));
  };
  picker.addEventListener("change", add);
  picker.addEventListener("keydown", (event) => {
    if (event.key !== "Enter") return;
    event.preventDefault();
    add();
  });
}

const WEEKDAYS = ["SUN", "MON", "TUE", "WED", "THU", "FRI", "SAT"];

/* Return the days of a cron field such as 1-5 or SAT,SUN, or none if it has another syntax. */
function daysOfCron(text) {
  const number = (day) => (/^[0-7]$/.test(day) ? Number(day) : WEEKDAYS.indexOf(day));
  const ranges = text.toUpperCase().replace(/^\*$/, "0-6").split(",").map((range) => range.split("-").map(number));
  if (ranges.some(([first, last = first]) => first < 0 || last < first)) return [];
  return WEEKDAYS.filter((_, day) => ranges.some(([first, last = first]) => [day, day + 7].some((each) => first <= each && each <= last)));
}

/* Read the time of day of a kind of schedule, and its days if it has any. The time is empty unless there is exactly one. */
function readTimes(form, kind) {
  const {time, month_day: monthDay, expression, also, at, starts} = form.elements;
  if (kind === "weekly") return {time: time.value, days: new FormData(form).getAll("days")};
  if (kind === "monthly") return {time: time.value, monthDay: monthDay.value};
  if (kind === "once") return {time: at.value.slice(11, 16), start: at.value};
  if (kind === "rrule") return {time: /BYHOUR|BYMINUTE|HOURLY|MINUTELY/i.test(form.elements.rule.value) ? "" : starts.value.slice(11, 16)};
  const [, minutes, hours, day, weekdays] = expression.value.trim().match(/^(\d\d?) +(\d\d?) +(\d\d?|L|\*) +\* +(\S+)$/i) ?? [];
  if (!minutes || also.value.trim() || (day !== "*" && weekdays !== "*")) return {time: ""};
  const clock = `${hours.padStart(2, "0")}:${minutes.padStart(2, "0")}`;
  return day === "*" ? {time: clock, days: daysOfCron(weekdays)} : {time: clock, monthDay: day.toUpperCase().replace(/^0/, "")};
}

/* Fill the fields of a kind. If a picker cannot show the times, its time stays empty, so that saving asks for it. */
function writeTimes(form, kind, {time, days, monthDay, start}) {
  const {expression, starts, anchor} = form.elements;
  const [, hours, minutes = "00"] = time.trim().match(/^(\d\d?)(?:[:.](\d\d))?$/) ?? [];
  if (kind === "weekly" || kind === "monthly") {
    form.elements.time.value = time;
    form.querySelector(".unfit")?.remove();
    if (!time) {
      const textContent = "This kind cannot show the earlier times. Enter a new time, or go back to keep them.";
      form.elements.time.parentElement.append(Object.assign(document.createElement("small"), {className: "unfit", textContent}));
    }
    if (days) form.elements.days.forEach((box) => { box.checked = days.includes(box.value); });
    if (monthDay) form.elements.month_day.value = monthDay;
  } else if (kind === "cron") {
    const spellings = ["*", expression.value.trim().split(/ +/)[4] ?? "*", "MON-FRI"];
    const weekdays = days ? spellings.find((text) => String(daysOfCron(text).sort()) === String([...days].sort())) ?? days : "*";
    if (hours && days?.length !== 0) expression.value = `${Number(minutes)} ${Number(hours)} ${monthDay ?? "*"} * ${weekdays}`;
  } else if (start && kind !== "once") {
    (kind === "rrule" ? starts : anchor).value = start;
  } else if (kind === "rrule" && hours && starts.value) {
    starts.value = `${starts.value.slice(0, 10)}T${hours.padStart(2, "0")}:${minutes}`;
  }
}

/* Another kind of schedule takes the times of the kind that was stored or edited last. Only looking at one loses nothing. */
function watchKind(form) {
  const fields = ["time", "days", "month_day", "expression", "also", "at", "rule", "starts"];
  const kinds = ["weekly", "monthly", "cron", "once", "rrule"];
  let source = form.dataset.value;
  let times = kinds.includes(source) ? readTimes(form, source) : null;
  form.addEventListener("input", ({target}) => {
    const kind = form.elements.kind.value;
    if (target.name === "time") form.querySelector(".unfit")?.remove();
    if (fields.includes(target.name) && kinds.includes(kind)) [source, times] = [kind, readTimes(form, kind)];
    const isFilledIn = kind === source && kind !== "weekly" && kind !== "monthly";  // these two share a field
    if (target.name === "kind" && times && !isFilledIn && [...kinds, "interval"].includes(kind)) writeTimes(form, kind, times);
  });
}

for (const watch of [watchKind, watchTaskPicker, watchMethod, watchPreview, watchButtons, watchPaste]) watch(document.querySelector("form[data-draft]"));
