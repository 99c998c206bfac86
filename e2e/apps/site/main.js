document.querySelector("h1").textContent = import.meta.env.VITE_VERSION;
fetch("/api/orders")
  .then((response) => response.text())
  .then((text) => (document.querySelector("main").textContent = text));
