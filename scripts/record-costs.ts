/**
 * `npm run record-costs -- [RESULTS]` rewrites runner/costs.txt from the last run of CI in
 * .build/results.jsonl, or in another such file. A unit that has not passed in that run keeps its line.
 */
import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { Command } from 'commander';
import { projectRoot } from './project-root.js';
import { costsPath, readCosts } from './runner/costs.js';
import { formatCost } from './runner/report.js';
import { indexByUnit, ResultLog } from './runner/results.js';
import { defineCiSuite, defineQuickSuite, npmTest } from './suites.js';

const program: Command = new Command('npm run record-costs --')
  .argument('[results]', 'the log of results', join(projectRoot, '.build/results.jsonl'))
  .parse();
const [path] = program.processedArgs as [string];
const results = new ResultLog(path).read();

// CI begins with `npm test`. The quick suite has all its cases only while that unit runs.
const first = results.findLast(({ unit }) => unit === npmTest.name);
if (first === undefined) program.error(`${path} has no run of CI: run .ci/run first`);
const startMs = Date.parse(first.time) - first.wallSeconds * 1000;
const measured = indexByUnit(
  results.filter(
    ({ suite, time, failed }) =>
      failed === 0 &&
      Date.parse(time) >= startMs &&
      (suite === 'ci' || (suite === 'quick' && time <= first.time)),
  ),
);

const earlier = readCosts();
const units = [...defineQuickSuite(true), ...defineCiSuite()];
const lines = units
  .flatMap(({ name }) => measured.get(name) ?? earlier.get(name) ?? [])
  .sort((a, b) => b.cpuSeconds - a.cpuSeconds)
  .map((cost) => `${formatCost(cost)}\n`);
writeFileSync(costsPath, lines.join(''));
console.log(`${costsPath} has the costs of ${lines.length} of ${units.length} units`);
