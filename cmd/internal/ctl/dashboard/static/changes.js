// The diff between two revisions.

import { element, find, setText } from './page.js';

let revisions = [], shown = 0;

// known updates the revisions that can be compared.
export function known(all) {
  revisions = all.filter(r => r.whole);
}

// showChanges shows what a revision changed. The user can then compare it with another one.
export function showChanges(revision) {
  shown = revision.revision;
  const others = revisions.map(r => r.revision).filter(n => n !== shown);
  find('from').replaceChildren(...others.map(n => element('option', n)));
  const parent = others.includes(revision.parent) ? revision.parent : others.find(n => n < shown);
  if (parent === undefined) {
    const first = element('option', 'none');
    first.value = 0;
    find('from').prepend(first);
  }
  find('from').value = parent ?? 0;
  setText(find('to'), shown);
  find('changes').hidden = false;
  load();
}

async function load() {
  const from = find('from').value, to = shown;
  const show = (...items) => find('change-list').replaceChildren(...items);
  show(element('li', 'Loading…', 'dim'));
  let items;
  try {
    const response = await fetch(`changes?from=${from}&to=${to}`);
    if (!response.ok) throw new Error(await response.text());
    const { changes, more } = await response.json();
    items = changes.map(item);
    if (more) items.push(element('li', `and ${more} more`, 'dim'));
    if (!items.length) items.push(element('li', 'No differences.', 'dim'));
  } catch (e) {
    items = [element('li', e.message, 'bad')];
  }
  if (to !== shown || from !== find('from').value) return; // the selection has changed
  show(...items);
  find('changes').scrollIntoView({ block: 'nearest' });
}

function item(change) {
  const li = element('li', '');
  li.append(element('b', change.action, { created: 'good', removed: 'bad' }[change.action] || 'wait'), ` ${change.kind} `, element('code', change.name));
  for (const detail of change.details) li.append(element('div', detail, 'detail'));
  return li;
}

find('from').onchange = load;
find('close').onclick = () => { find('changes').hidden = true; };
