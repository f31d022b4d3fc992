/**
 * `npm run fuzz` is a coverage-guided fuzzer for the frame reader, HPACK decoder and connection in
 * `src/api/http2/`. It keeps mutating inputs that reach new code, and stops at the first failure.
 */
import { randomInt } from 'node:crypto';
import { mkdirSync } from 'node:fs';
import { join } from 'node:path';
import { parseArgs } from 'node:util';
import { watchBlocks, withoutCount } from '../test/api/http2/fuzzing/block-coverage.js';
import { Corpus, corpusPath, readInputs, writeInputs } from '../test/api/http2/fuzzing/corpus.js';
import { SimRandom } from '../test/sim/random.js';
import { projectRoot } from './project-root.js';

const progressIntervalMs = 60_000;
/**
 * Reading V8's coverage counters costs as much as running ten inputs, so most inputs run in
 * batches.
 */
const inputsPerBatch = 32;

const { values } = parseArgs({
  options: {
    minutes: { type: 'string', default: '1' },
    seed: { type: 'string', default: String(randomInt(2 ** 32)) },
  },
});
/** The run goes on for this many minutes. */
const minutes = Number(values.minutes);
/** This seed determines the random inputs. */
const seed = Number(values.seed);
if (!(minutes >= 0) || !Number.isInteger(seed)) {
  console.error('usage: npm run fuzz -- [--minutes NUMBER] [--seed INTEGER]');
  process.exit(2);
}

const collectCoverage = await watchBlocks('/src/api/http2/');
const { checkInput } = await import('../test/api/http2/fuzzing/check-input.js');
const { mutate } = await import('../test/api/http2/fuzzing/mutate.js');
// Discard the coverage from module loading, so that it is not credited to the first input.
await collectCoverage();

const corpus = new Corpus();
const featuresSeenInBatches = new Set<string>();
const random = new SimRandom(seed);
const corpusOutputPath = join(projectRoot, '.build/http2-corpus.txt');
let currentInput: Buffer = Buffer.alloc(0);
let executionCount = 0;

async function executeInput(input: Buffer): Promise<void> {
  currentInput = input;
  executionCount += 1;
  await checkInput(input);
}

async function measureCoverage(input: Buffer): Promise<void> {
  await executeInput(input);
  corpus.offer(input, await collectCoverage());
}

/** Runs a batch, and measures its inputs individually only if the batch found new coverage. */
async function checkBatchForNewCoverage(batch: readonly Buffer[]): Promise<void> {
  for (const input of batch) await executeInput(input);
  const before = featuresSeenInBatches.size;
  for (const feature of await collectCoverage()) featuresSeenInBatches.add(withoutCount(feature));
  if (featuresSeenInBatches.size > before) for (const input of batch) await measureCoverage(input);
}

function printProgress(): void {
  const essence = corpus.essence();
  writeInputs(corpusOutputPath, essence);
  const { user, system } = process.cpuUsage();
  console.log(
    `${Math.round(process.uptime())} s, ${Math.round((user + system) / 1e6)} s of CPU: ` +
      `${executionCount} executions, ${corpus.featureCount} features, ${essence.length} inputs kept`,
  );
}

// This catches both failed checks and exceptions thrown in a connection's callbacks.
process.on('uncaughtExceptionMonitor', () => {
  console.error(`execution ${executionCount} failed; add this line to ${corpusPath} to repeat it:`);
  console.error(currentInput.toString('base64'));
});

console.log(`seed ${seed}; the new corpus goes to ${corpusOutputPath}`);
mkdirSync(join(projectRoot, '.build'), { recursive: true });
for (const input of readInputs(join(projectRoot, corpusPath))) await measureCoverage(input);
const progressTimer = setInterval(printProgress, progressIntervalMs);
const pickInput = (): Buffer => random.pick(corpus.inputs) ?? currentInput;
const generateInput = (): Buffer => mutate(pickInput(), pickInput(), random);
while (process.uptime() < 60 * minutes) {
  await checkBatchForNewCoverage(Array.from({ length: inputsPerBatch }, generateInput));
  // Measuring single inputs finds shorter inputs and new hit counts, which a batch would hide.
  await measureCoverage(generateInput());
}
clearInterval(progressTimer);
printProgress();
console.log('no input failed');
