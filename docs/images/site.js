// Gives each cell of a wide table the title of its column, which site.css shows on a phone.
for (const table of document.querySelectorAll("article table:has(th:nth-child(3))")) {
  const titles = [...table.tHead.rows[0].cells].map((cell) => cell.textContent);
  table.dataset.wide = "";
  for (const cell of table.querySelectorAll("td")) {
    cell.dataset.title = titles[cell.cellIndex];
  }
}
