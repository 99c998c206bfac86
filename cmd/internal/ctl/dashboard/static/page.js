// DOM helpers. Elements are updated in place to preserve the selection, focus and scroll position.
// Strings are never parsed as HTML, because some come from backends and clients.

export const find = id => document.getElementById(id);

// visible escapes characters that are invisible, or that change the direction of the text around them.
const visible = text => String(text ?? '').replace(/[\p{Cc}\p{Cf}\p{Zl}\p{Zp}]/gu,
  c => c === '\n' || c === '\t' ? c : '\\u' + c.codePointAt(0).toString(16).padStart(4, '0'));

export function setText(e, text) {
  text = visible(text);
  if (e.textContent !== text) e.textContent = text;
}

export function element(name, text, ...classes) {
  const e = document.createElement(name);
  setText(e, text);
  e.classList.add(...classes.filter(Boolean));
  return e;
}

const colours = {
  ready: 'good', healthy: 'good', alive: 'good', valid: 'good', serving: 'good',
  rejected: 'bad', disconnected: 'bad', unhealthy: 'bad', dead: 'bad', expired: 'bad', failed: 'bad', ejected: 'bad', refused: 'bad', 'timed out': 'bad',
};
export const colour = state => colours[state] || 'wait';

// table renders rows in a section. A column is [title, accessor, classes, action]. The State column is
// colored, and an action turns the cell into a button.
export function table(id, columns, rows, empty = '') {
  const section = find(id);
  const none = section.querySelector('.none') || section.appendChild(element('p', '', 'none', 'dim'));
  const t = section.querySelector('table') || newTable(section, columns);
  setText(none, rows.length ? '' : empty);
  t.parentElement.hidden = !rows.length;
  const body = t.tBodies[0];
  while (body.rows.length > rows.length) body.deleteRow(-1);
  rows.forEach((row, i) => {
    const line = body.rows[i] || newRow(body, columns);
    line.shows = row;
    columns.forEach(([title, value, , action], n) => {
      const cell = line.cells[n], text = value(row);
      setText(action ? cell.firstChild : cell, text);
      if (action) cell.firstChild.hidden = !text;
      if (title === 'State') cell.className = 'state ' + colour(text);
    });
  });
}

function newTable(section, columns) {
  const t = document.createElement('table');
  const classes = columns.map(([, , classes = '']) => classes);
  if (classes.includes('long')) { // on a narrow screen, this column wraps to its own line
    t.classList.add('stacked');
    t.style.setProperty('--columns', classes.filter(c => !/long|less|half/.test(c)).length);
  }
  const head = t.createTHead().insertRow();
  for (const [title, , classes = ''] of columns) head.append(element('th', title, ...classes.split(' ')));
  t.createTBody();
  const wide = element('div', '', 'wide');
  wide.append(t);
  section.append(wide);
  return t;
}

function newRow(body, columns) {
  const line = body.insertRow();
  for (const [, , classes = '', action] of columns) {
    const cell = element('td', '', ...classes.split(' '));
    if (action) {
      const button = element('button', '');
      button.onclick = () => action(line.shows);
      cell.append(button);
    }
    line.append(cell);
  }
  return line;
}

// list renders rows as items. parts returns a row's [text, class] pairs. Updates are skipped while
// text in the list is selected.
export function list(ul, rows, key, parts) {
  const selection = getSelection();
  if (!selection.isCollapsed && ul.contains(selection.anchorNode)) return;
  const known = new Map([...ul.children].map(item => [item.dataset.key, item]));
  let at = ul.firstElementChild;
  for (const row of rows) {
    const item = known.get(key(row)) || element('li', '');
    item.dataset.key = key(row);
    known.delete(item.dataset.key);
    parts(row).forEach(([text, name], i) => setText(item.children[i] || item.appendChild(element('span', '', name)), text));
    if (item === at) at = at.nextElementSibling;
    else ul.insertBefore(item, at);
  }
  known.forEach(item => item.remove());
}
