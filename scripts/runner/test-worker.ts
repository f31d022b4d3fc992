/**
 * The child process that runs test files, one for each message, with the options of .mocharc.json. It
 * lives for many files, so they share its compiled modules and its warm node processes.
 */
import { readFileSync } from 'node:fs';
import { resolve } from 'node:path';
import { pathToFileURL } from 'node:url';
import Mocha from 'mocha';
import { readCpuSeconds } from './cpu-time.js';
import type { Outcome, TestUnit } from './unit.js';

export type WorkerReply = Omit<Outcome, 'output'>;

interface MochaConfig {
  readonly timeout: number;
  readonly reporter: string;
  readonly require: readonly string[];
}

const config = JSON.parse(readFileSync('.mocharc.json', 'utf8')) as MochaConfig;
const load = (path: string): Promise<unknown> => import(pathToFileURL(resolve(path)).href);
let chargedCpuSeconds = 0;

async function runFile({ path, titles }: TestUnit): Promise<void> {
  for (const module of config.require) await load(module);
  const reporter = (await load(config.reporter)) as { default: Mocha.ReporterConstructor };
  const mocha = new Mocha({
    timeout: config.timeout,
    reporter: reporter.default,
    forbidOnly: true,
  });
  if (titles !== undefined) mocha.grep(new RegExp(titles));
  await mocha.addFile(resolve(path)).loadFilesAsync();
  const failures = await new Promise<number>((done) => mocha.run(done));
  // This also removes Mocha's handler of uncaught errors, so a late error ends the worker.
  mocha.dispose();
  // The CPU time of a process tree falls when one of its processes becomes an orphan.
  const cpuSeconds = Math.max(0, readCpuSeconds() - chargedCpuSeconds);
  chargedCpuSeconds += cpuSeconds;
  process.send?.({ code: Number(failures > 0), cpuSeconds } satisfies WorkerReply);
}

process.on('message', (unit: TestUnit) => {
  runFile(unit).catch((error: unknown) => {
    console.error(error);
    process.exit(1);
  });
});
process.on('disconnect', () => process.exit());
