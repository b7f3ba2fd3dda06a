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

for (const watch of [watchTaskPicker, watchMethod, watchPreview, watchButtons, watchPaste]) watch(document.querySelector("form[data-draft]"));
