// @ts-nocheck
import { feeds, link, restricted } from '../live.js';
import {
  backendsByAddress,
  endpointsOf,
  healthOf,
  hostsOf,
  own,
  rankedRoutes,
  routeHealth,
  routeRates,
  worstFirst,
} from '../model.js';
import { parameter, withParameters } from '../router.js';
import { traffic } from '../ui/charts.js';
import { h } from '../ui/dom.js';
import * as format from '../ui/format.js';
import { icon } from '../ui/icons.js';
import { card, dim, header, loading, routeLink, status, time } from '../ui/parts.js';
import { rateColumns, table } from '../ui/table.js';
import { eventFeed } from './events.js';
import { failureFeed } from './failures.js';
import { incidentRow } from './incidents.js';
import { noRoutes } from './routes.js';

const listedIncidents = 6;

const verdictBox = (level, ...content) =>
  h(`section.verdict.${level}`, { id: 'verdict', 'aria-label': 'Health' }, content);

const headline = (level, title, detail) =>
  verdictBox(
    level,
    h('div.headline', h('span.emblem', icon(level)), h('div', h('h2', { 'aria-live': 'polite' }, title), h('p', detail))),
  );

function verdict() {
  if (link.lost)
    return headline('idle', 'The state of the cluster is unknown', 'Nodes keep serving while no control node is reachable.');
  if (!feeds.verdict) return headline('idle', 'Checking the cluster…', 'Reading nodes, routes, certificates and traffic.');
  const { level, incidents, more_incidents: more } = feeds.verdict;
  if (incidents.length === 0) {
    return headline(
      level,
      feeds.verdict.headline,
      feeds.traffic?.total?.requests
        ? 'Requests are succeeding, and no node, endpoint or certificate needs attention.'
        : 'No node, endpoint or certificate needs attention. There were no requests in the last few seconds.',
    );
  }

  const all = parameter('problems') === 'all',
    shown = all ? incidents : incidents.slice(0, listedIncidents);
  const unlisted = incidents.length - shown.length + more;
  return verdictBox(
    level,
    h('span.hidden', { 'aria-live': 'polite' }, incidents[0].title),
    shown.map(incidentRow),
    unlisted > 0 &&
      (all
        ? h('p.unlisted.dim', `and ${format.count(unlisted)} more`)
        : h(
            'a.unlisted.dim',
            { href: withParameters({ problems: 'all' }), 'data-replace': true },
            `Show ${format.count(unlisted)} more`,
          )),
  );
}

// tile counts the items of one kind, and those among them that need attention.
function tile(title, href, healths, fine) {
  const troubled = worstFirst(
    healths?.filter(({ level }) => level === 'bad' || level === 'warn'),
    health => health,
  );
  const same = troubled?.every(health => health.label === troubled[0].label);
  const note =
    !healths || link.lost
      ? dim('unknown')
      : healths.length === 0
        ? dim('none')
        : troubled.length === 0
          ? fine(healths)
          : status({
              level: troubled[0].level,
              label: `${format.count(troubled.length)} ${same ? troubled[0].label.replace(/^\d/, 'with $&') : 'in trouble'}`,
            });
  return h('a.tile', { href }, h('h2', title), h('b', format.count(healths?.length)), note);
}

// mostly describes items without problems, such as "3 ready".
const mostly = label => healths => {
  const n = healths.filter(health => health.level === 'ok').length;
  return n > 0
    ? status({ level: 'ok', label: `${n === healths.length ? 'all' : format.count(n)} ${label}` })
    : status(healths[0]);
};

function tiles() {
  const endpoints = new Map(
    [...backendsByAddress().values()].flatMap(([row]) => endpointsOf(row)).map(e => [e.address, e.health]),
  );
  const active = feeds.revisions?.revisions.find(r => r.active);
  return h(
    'div.tiles.card',
    tile(
      'Nodes',
      'nodes',
      feeds.status?.nodes.filter(n => n.state !== 'left').map(n => healthOf(n.state)),
      mostly('ready'),
    ),
    tile(
      'Routes',
      'routes',
      feeds.routes?.routes.map(r => routeHealth(r.name)),
      mostly('ok'),
    ),
    tile('Endpoints', 'backends', feeds.backends && [...endpoints.values()], mostly('healthy')),
    tile(
      'Certificates',
      'certificates',
      feeds.certificates?.map(c => healthOf(c.state)),
      mostly('valid'),
    ),
    h(
      'a.tile',
      { href: 'revisions' },
      h('h2', 'Revision'),
      h('b', active ? `#${active.revision}` : format.missing),
      dim(active ? time(active.created) : 'none'),
    ),
  );
}

function topRoutes() {
  const routes = rankedRoutes();
  return !routes
    ? loading()
    : routes.length === 0
      ? noRoutes()
      : table(
          [
            { title: 'Route', type: 'grow', cell: r => [routeLink(r.name), hostsOf(r) && h('small', hostsOf(r))] },
            { title: 'Health', cell: r => status(routeHealth(r.name)) },
            ...rateColumns(r => routeRates(r.name)),
          ],
          routes.slice(0, 7),
        );
}

// partialData warns that the rates lack some nodes.
function partialData() {
  const nodes = feeds.status?.nodes.filter(n => n.state !== 'left') ?? [];
  const reporting = nodes.filter(n => own(feeds.traffic?.nodes, n.name)).length;
  return (
    reporting > 0 &&
    reporting < nodes.length &&
    status({ level: 'warn', label: `Traffic of ${reporting} of ${nodes.length} nodes` })
  );
}

export function overviewPage(signal) {
  const charts = traffic({}, signal);
  return () => {
    const failed = restricted ? [] : (feeds.failures?.failed ?? []).filter(f => Date.now() - Date.parse(f.time) < 900_000);
    return [
      header({ title: 'Overview' }, partialData(), charts.selector()),
      verdict(),
      charts.render(feeds.traffic?.total),
      tiles(),
      h(
        'div.columns',
        card({ title: 'Top routes', more: 'routes' }, topRoutes()),
        h(
          'div.stack',
          failed.length > 0 && card({ title: 'Recent failures', more: 'failures' }, failureFeed(failed, 2)),
          card({ title: 'Events', more: 'events' }, eventFeed(feeds.events, failed.length > 0 ? 3 : 5)),
        ),
      ),
    ];
  };
}
