// @ts-nocheck
// The frame around all pages: navigation, connection state, theme and keyboard shortcuts.

import { connect, feeds, link } from './live.js';
import { go, pageName } from './router.js';
import { h, patch, visible } from './ui/dom.js';
import * as format from './ui/format.js';
import { icon } from './ui/icons.js';
import { status } from './ui/parts.js';
import { backendPage, backendsPage } from './pages/backends.js';
import { certificatesPage } from './pages/certificates.js';
import { eventsPage } from './pages/events.js';
import { failuresPage } from './pages/failures.js';
import { mapPage } from './pages/map.js';
import { nodePage, nodesPage } from './pages/nodes.js';
import { overviewPage } from './pages/overview.js';
import { revisionPage, revisionsPage } from './pages/revisions.js';
import { routePage, routesPage } from './pages/routes.js';

// A page is a function that takes an AbortSignal, which ends the visit, and returns its render function. The paths are
// also listed in dashboard.go. Pressing g and then key opens a section.
const sections = [
  { title: 'Overview', icon: 'overview', key: 'o', pages: { '': overviewPage } },
  { title: 'Map', icon: 'map', key: 'm', pages: { map: mapPage } },
  { title: 'Routes', icon: 'routes', key: 'r', pages: { routes: routesPage, route: routePage }, group: 'Traffic' },
  { title: 'Backends', icon: 'backends', key: 'b', pages: { backends: backendsPage, backend: backendPage } },
  { title: 'Failed requests', icon: 'failures', key: 'f', pages: { failures: failuresPage } },
  { title: 'Nodes', icon: 'nodes', key: 'n', pages: { nodes: nodesPage, node: nodePage }, group: 'Cluster' },
  { title: 'Certificates', icon: 'certificates', key: 'c', pages: { certificates: certificatesPage } },
  { title: 'Revisions', icon: 'revisions', key: 'v', pages: { revisions: revisionsPage, revision: revisionPage } },
  { title: 'Events', icon: 'events', key: 'e', pages: { events: eventsPage } },
];

const hrefOf = section => `./${Object.keys(section.pages)[0]}`;

const sidebar = h('aside.sidebar'),
  banner = h('div', { id: 'lost', role: 'alert' }),
  main = h('main', { tabindex: -1 });
document.body.append(
  h('button.skip.button', { onclick: () => main.focus() }, 'Skip to content'),
  sidebar,
  h('div.content', banner, main),
);

const prefersDark = matchMedia('(prefers-color-scheme: dark)');
const systemTheme = () => (prefersDark.matches ? 'dark' : 'light');

function applyTheme() {
  document.documentElement.dataset.theme = localStorage.getItem('theme') ?? systemTheme();
}

function toggleTheme() {
  const next = document.documentElement.dataset.theme === 'dark' ? 'light' : 'dark';
  if (next === systemTheme()) localStorage.removeItem('theme');
  else localStorage.setItem('theme', next);
  applyTheme();
}

// alertOf counts the incidents that link to one of a section's pages. The overview counts all.
function alertOf(section) {
  const problems = (feeds.verdict?.incidents ?? []).filter(
    p => p.level !== 'info' && ('' in section.pages || p.link.split('?')[0] in section.pages),
  );
  return problems.length > 0 && h(`span.count.${problems[0].level}`, problems.length, h('span.hidden', ' problems'));
}

function renderFrame(current) {
  const live = link.lost
    ? { level: 'bad', label: 'Offline' }
    : link.updated
      ? { level: 'ok', label: 'Live' }
      : { level: 'idle', label: 'Connecting' };
  patch(
    sidebar,
    h(
      'a.brand',
      { href: './' },
      h('img', { src: 'icon.svg', alt: '', width: 26, height: 26 }),
      h('span', h('b', 'PyServe'), h('small', { id: 'cluster' }, feeds.status?.cluster)),
    ),
    h(
      'nav',
      { 'aria-label': 'Pages' },
      sections.map(section => [
        section.group && h('p.group', section.group),
        h(
          'a',
          { href: hrefOf(section), title: `Shortcut: g, ${section.key}`, 'aria-current': section === current && 'page' },
          icon(section.icon),
          section.title,
          alertOf(section),
        ),
      ]),
    ),
    h(
      'footer',
      h('span', { title: feeds.connection?.control }, status(live)),
      h('button.button.square', { onclick: toggleTheme, 'aria-label': 'Toggle dark mode' }, icon('theme')),
    ),
  );
  patch(
    banner,
    link.lost && [
      icon('bad'),
      h(
        'p',
        h('b', 'Connection lost. '),
        link.updated && `Showing data from ${format.clock(link.updated)}. `,
        'Reconnecting…',
        h('small', link.lost),
      ),
    ],
  );
  main.classList.toggle('stale', Boolean(link.lost));
}

let visit, section, renderPage, scheduled;

function render() {
  scheduled = false;
  renderFrame(section);
  patch(main, renderPage());
  const alarm = link.lost ? 'Offline' : { bad: 'Problem', warn: 'Warning' }[feeds.verdict?.level];
  document.title = visible(
    [alarm, main.querySelector('h1')?.textContent, feeds.status?.cluster, 'PyServe'].filter(Boolean).join(' · '),
  );
}

function openPage() {
  visit?.abort();
  visit = new AbortController();
  section = sections.find(s => Object.hasOwn(s.pages, pageName()));
  renderPage = section.pages[pageName()](visit.signal);
  main.replaceChildren();
  render();
  const nav = sidebar.querySelector('nav'),
    current = nav.querySelector('[aria-current]');
  nav.scrollLeft = current.offsetLeft - (nav.clientWidth - current.offsetWidth) / 2;
}

addEventListener('pagechange', () => {
  openPage();
  scrollTo(0, 0);
  main.focus({ preventScroll: true });
});

addEventListener('datachange', () => {
  if (!scheduled) setTimeout(render, 30); // several feeds often change together
  scheduled = true;
});

let previousKey;
addEventListener('keydown', event => {
  if (event.ctrlKey || event.metaKey || event.altKey) return;
  if (event.target.matches?.('input, select')) {
    if (event.key === 'Escape') main.focus();
    return;
  }
  const target = previousKey === 'g' && sections.find(s => s.key === event.key);
  previousKey = event.key;
  if (target) go(hrefOf(target));
  if (event.key === '/') {
    event.preventDefault();
    if (!main.querySelector('[type=search]')) go('routes');
    main.querySelector('[type=search]')?.focus();
  }
});

prefersDark.onchange = applyTheme;
applyTheme();
openPage();
connect();
