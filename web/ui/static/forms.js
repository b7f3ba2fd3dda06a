/* Rules for every form: its input survives a refusal, and a half-filled date is an error. It uses punctual.js. */
"use strict";

/* Keep the fields of a form in this tab while it is sent. If it is refused, or the session has ended, they are filled
   in again, and the reader sends the form once more. Only their author gets them, because they may contain secrets. */
function keepForm(form) {
  if (form.getAttribute("method") !== "post") return;
  const fields = [...new FormData(form)].filter(([, value]) => typeof value === "string");
  const sheet = form.popover ? form : document.querySelector(".sheet:popover-open");
  try {
    sessionStorage.setItem("sent", JSON.stringify([location.pathname, nameOfForm(form), fields, actor, sheet?.id]));
  } catch {
    // the storage is full or turned off, which must not skip a confirmation
  }
}

/* The position of a form would not do, because the page may have other forms after the refusal. */
function nameOfForm(form) {
  return form.getAttribute("id") ?? form.getAttribute("action") ?? form.className;
}

function restoreForm() {
  const [path, name, fields, author, sheetId] = takeStored("sent") || [];
  const message = document.querySelector(".said.unsaved");
  if (!actor || author !== actor || path !== location.pathname || !message) return;
  const form = [...document.forms].find((each) => each.getAttribute("method") === "post" && nameOfForm(each) === name);
  if (!form) return;
  fields.forEach(([key, value]) => typed.set(key, value));
  for (const field of form.elements) {
    const values = fields.filter(([key]) => key === field.name).map(([, value]) => value);
    const {value, checked} = field;
    if (["checkbox", "radio"].includes(field.type)) field.checked = values.includes(field.value);
    else if (values.length && !["csrf_token", "as_of"].includes(field.name)) field.value = values[0];
    if (field.value !== value || field.checked !== checked) unfold(field);
  }
  form.querySelectorAll("[name=target]").forEach((each) => each.dispatchEvent(new Event("input", {bubbles: true})));
  const sheet = sheetId && document.getElementById(sheetId);
  if (!sheet?.querySelector("input:not([type=hidden]), textarea, select")) return;  // it has nothing to correct
  message.className = "problem";
  message.role = "alert";
  sheet.querySelector("h2, p").after(message);
  sheet.showPopover();
}

const INCOMPLETE = {date: "date", time: "time", "datetime-local": "date and time"};

/* A browser sends a half-filled date as an empty one. Show or remove the error at its field, and return if it has one. */
function markIncomplete(field) {
  if (!(field.type in INCOMPLETE)) return false;
  const place = field.closest("label") ?? field;
  const shown = place.nextElementSibling?.matches(".incomplete") ? place.nextElementSibling : null;
  const isIncomplete = field.validity.badInput;
  if (isIncomplete === Boolean(shown)) return isIncomplete;
  field.ariaInvalid = isIncomplete ? "true" : null;
  shown?.remove();
  if (isIncomplete) {
    const textContent = `Complete the ${INCOMPLETE[field.type]}, or clear the field.`;
    place.after(Object.assign(document.createElement("p"), {className: "problem incomplete", role: "alert", textContent}));
  }
  return isIncomplete;
}

/* A field in a closed fold is sent, so it counts. A hidden one belongs to a choice that the reader has not made. */
function refuseIncomplete(event) {
  const incomplete = [...event.target.elements].filter(markIncomplete);
  incomplete.forEach(unfold);
  const first = incomplete.find((field) => field.checkVisibility());
  if (!first) return;
  event.preventDefault();
  event.stopImmediatePropagation();
  first.focus();
}

document.addEventListener("submit", refuseIncomplete, true);
document.addEventListener("invalid", (event) => markIncomplete(event.target), true);
document.addEventListener("input", (event) => event.target.validity?.badInput || markIncomplete(event.target));
/* Filters apply without a submit. In other forms, the new line would move the button away from under the click. */
document.addEventListener("focusout", (event) => event.target.form?.dataset.part && markIncomplete(event.target));
