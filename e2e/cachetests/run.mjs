// Runs the public HTTP cache tests (npm: http-cache-tests) against a node with `cache: true`.
//
// Usage: node run.mjs PYSERVE SUITE_DIRECTORY [-v]
//
// It fails if a required test fails that is not listed below, or if too few tests pass.
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import fs from 'node:fs'
import http from 'node:http'
import { createRequire } from 'node:module'
import os from 'node:os'
import path from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { pathToFileURL } from 'node:url'

const least = { required: 145, optimal: 65 }

const noStale = 'depends on serving stale responses by default; here that needs stale-if-error'
const noCookies = 'responses that set a cookie are never stored'
const reasons = {
  'age-parse-prefix': 'a response with a list in Age counts as stale',
  'stale-close-must-revalidate': noStale,
  'stale-close-proxy-revalidate': noStale,
  'stale-close-no-cache': noStale,
  'stale-close-s-maxage=2': noStale,
  'headers-store-Set-Cookie': noCookies,
  'headers-store-Set-Cookie2': noCookies,
  '304-etag-update-response-Set-Cookie': noCookies,
  '304-etag-update-response-Set-Cookie2': noCookies,
  'headers-store-Transfer-Encoding': 'a response with an unknown transfer coding is a 502'
}

const [pyserve, suite, verbose] = process.argv.slice(2)
const load = file => import(pathToFileURL(path.resolve(suite, file)))

// The suite's own server listens on all interfaces, so its handlers run in this one.
async function startOrigin () {
  const handlers = new Map()
  for (const name of ['config', 'test', 'state']) handlers.set(name, (await load(`server/handle-${name}.mjs`)).default)
  const server = http.createServer((request, response) => {
    const [, name, ...rest] = request.url.split('?')[0].split('/')
    if (handlers.has(name)) handlers.get(name)(rest, request, response)
    else response.writeHead(404).end()
  })
  await once(server.listen(0, '127.0.0.1'), 'listening')
  return server
}

async function freePort () {
  const server = http.createServer()
  await once(server.listen(0, '127.0.0.1'), 'listening')
  const { port } = server.address()
  await once(server.close(), 'close')
  return port
}

async function run () {
  const origin = await startOrigin()
  const port = await freePort()
  const dir = fs.mkdtempSync(path.join(os.tmpdir(), 'cache-tests-'))
  const config = path.join(dir, 'config.yaml')
  fs.writeFileSync(config, `server:
  host: 127.0.0.1
  port: ${port}
  reverse_proxy:
    - {path: /, host: 127.0.0.1, port: ${origin.address().port}, cache: true, outlier_detection: false}
`)
  const node = spawn(path.resolve(pyserve),
    ['node', '--config', config, '--admin', `127.0.0.1:${await freePort()}`, '--log-level', 'error'],
    { cwd: dir, stdio: ['ignore', 'ignore', 'inherit'] })
  try {
    http.globalAgent = new http.Agent({ keepAlive: false }) // some tests leave unread bytes on the connection
    const fetch = createRequire(path.resolve(suite, 'package.json'))('node-fetch')
    const base = `http://127.0.0.1:${port}`
    for (let tries = 0; !await fetch(base).catch(() => false); tries++) {
      if (tries === 300 || node.exitCode !== null) throw new Error('the node did not start')
      await sleep(100)
    }
    const suites = (await load('tests/index.mjs')).default
    const { runTests, getResults } = await load('client/runner.mjs')
    await runTests(suites, fetch, false, base, 50)
    return { tests: suites.flatMap(s => s.tests).filter(t => !t.browser_only), results: getResults() }
  } finally {
    node.kill('SIGKILL')
    origin.closeAllConnections()
    origin.close()
    fs.rmSync(dir, { recursive: true })
  }
}

const { tests, results } = await run()
const passes = id => results[id] === true && (tests.find(t => t.id === id).depends_on ?? []).every(passes)
for (const kind of ['required', 'optimal', 'check']) {
  const all = tests.filter(t => (t.kind ?? 'required') === kind)
  const failed = all.map(t => t.id).filter(id => !passes(id))
  console.log(`${kind}: ${all.length - failed.length} of ${all.length}`)
  for (const id of failed) {
    if (kind === 'required' && !reasons[id]) process.exitCode = 1
    if (kind !== 'check' || verbose) console.log(`  ${id}: ${reasons[id] ?? results[id][1] ?? 'a prerequisite failed'}`)
  }
  if (all.length - failed.length < (least[kind] ?? 0)) process.exitCode = 1
}
