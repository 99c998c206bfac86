const field = document.getElementById("search"), results = document.getElementById("results");
const toTop = document.currentScript.dataset.top;

function linkTo([address, page, title]) {
  const link = document.createElement("a");
  link.href = toTop + address;
  link.textContent = page === title ? page : page + ": " + title;
  return link;
}

field.addEventListener("input", () => {
  const words = field.value.toLowerCase().split(/\s+/).filter(Boolean);
  const found = headings.filter(([, page, title]) => words.every(word => (page + " " + title).toLowerCase().includes(word)));
  if (!words.length) {
    results.replaceChildren();
  } else if (!found.length) {
    results.textContent = "No heading has these words.";
  } else {
    results.replaceChildren(...found.slice(0, 20).map(linkTo));
  }
});
