/**
 * Applies large commands incrementally, by driving the generator of `CommandApplier`. The old
 * values of one command may exceed memory, and reading them at once would block the event loop. For
 * example, a transaction that overwrites 1,000 values of 1 MiB loads them one by one.
 */
import type { ResultBudget } from '../../group/state-machine.js';
import { type ApplyStep, type ApplySteps, isReadStep } from './apply-steps.js';
import type { CommandApplier } from './commands/command-applier.js';
import type { Command } from './codecs/command-codec.js';
import type { CommandResult } from './command.js';
import { keysPerTick, type Overlay, type RecordId } from './state/overlay.js';
import type { PrefetchPlanner } from './prefetch-planner.js';
import { readsLeaseMembers } from './commands/write-slot.js';

interface ApplySources {
  readonly applier: CommandApplier;
  readonly overlay: Overlay;
  readonly prefetch: PrefetchPlanner;
}

/** The commands that are applied in steps: they yield each record's key before they read the record. */
const stepwiseKinds = new Set<Command['kind']>([
  'writes',
  'runs',
  'prepare',
  'commit',
  'finish',
  'stage',
  'finishPiece',
]);

/** Returns false if some records of a command are known only once others have been read. */
export function canPrefetch(command: Command): boolean {
  return (
    command.kind !== 'writes' ||
    !command.writes.some(({ operation }) => readsLeaseMembers(operation))
  );
}

/**
 * Loads the records of a batch, and returns false if they exceed the byte budget. The records of its
 * votes are then still read once, because a bad block among them must fail the batch before it begins.
 */
export async function prefetchBatch(
  { overlay, prefetch }: Omit<ApplySources, 'applier'>,
  commands: readonly Command[],
  nextTick: () => Promise<void>,
): Promise<boolean> {
  if (await prefetchRecords(overlay, prefetch.listRecords(commands), nextTick)) return true;
  const votes = commands.filter(({ kind }) => kind === 'prepare' || kind === 'stage');
  for (const id of prefetch.listRecords(votes)) {
    overlay.evictClean();
    await overlay.load([id]);
  }
  return false;
}

/** Loads the records, `keysPerTick` per tick. Returns false if they exceed the byte budget. */
async function prefetchRecords(
  overlay: Overlay,
  keys: readonly RecordId[],
  nextTick: () => Promise<void>,
): Promise<boolean> {
  if (keys.length <= keysPerTick) return overlay.loadIfTheyFit(keys);
  for (let at = 0; at < keys.length; at += keysPerTick) {
    if (!(await overlay.loadIfTheyFit(keys.slice(at, at + keysPerTick)))) return false;
    await nextTick();
  }
  return true;
}

/** Applies a command whose records are all loaded. Returns a promise only if it has to wait. */
export function applyPrefetchedCommand(
  applier: CommandApplier,
  command: Command,
  {
    reserveResult,
    nextTick,
  }: { readonly reserveResult: ResultBudget; readonly nextTick: () => Promise<void> },
): CommandResult | Promise<CommandResult> {
  const steps = applier.apply(command, reserveResult);
  return runSteps(steps, nextTick);
}

/** Runs the steps, and waits for the next tick after every `keysPerTick` of them. */
function runSteps(
  steps: ApplySteps<CommandResult>,
  nextTick: () => Promise<void>,
): CommandResult | Promise<CommandResult> {
  for (let count = 0; count < keysPerTick; count++) {
    const step = steps.next();
    if (step.done === true) return step.value;
    if (isReadStep(step.value)) return step.value.finished.then(() => runSteps(steps, nextTick));
  }
  return nextTick().then(() => runSteps(steps, nextTick));
}

/**
 * Applies a command in parts, loading records on demand. The result equals that of
 * `applyPrefetchedCommand`.
 */
export async function applyInParts(
  sources: ApplySources,
  command: Command,
  reserveResult: ResultBudget,
): Promise<CommandResult> {
  const results: CommandResult[] = [];
  for (const [n, part] of splitCommand(command).entries())
    results.push(await applyPart(sources, part, (_, bytes) => reserveResult(n, bytes)));
  const [first, ...others] = results;
  if (first === undefined) throw new Error(`a command without parts: ${command.kind}`);
  const all = [first, ...others];
  return {
    ...first,
    results: all.flatMap((each) => each.results),
    ...(first.commitResults === undefined
      ? {}
      : { commitResults: all.flatMap((each) => each.commitResults ?? []) }),
  };
}

async function applyPart(
  { applier, overlay, prefetch }: ApplySources,
  part: Command,
  reserveResult: ResultBudget,
): Promise<CommandResult> {
  const load = async (command: Command): Promise<void> => {
    overlay.evictClean();
    await overlay.load(prefetch.listRecords([command]));
  };
  const isReplay = part.kind === 'step' && part.step.kind === 'replay';
  if (!stepwiseKinds.has(part.kind) && !isReplay) await load(part);
  const steps = applier.apply(part, reserveResult);
  let step = steps.next();
  while (step.done !== true) {
    const { value } = step;
    if (isReadStep(value)) await value.finished;
    else if (!(value instanceof Uint8Array) && value.kind === 'record') {
      overlay.evictClean();
      await overlay.load([value.id]);
    } else await load(buildSingleKeyPrefetchCommand(part, value));
    step = steps.next();
  }
  return step.value;
}

function splitCommand(command: Command): readonly Command[] {
  if (command.kind === 'writes' && command.writes.length > 1)
    return command.writes.map((write) => ({ ...command, writes: [write] }));
  if (command.kind === 'expire' && command.due.length > 1)
    return command.due.map((due) => ({ ...command, due: [due] }));
  if (command.kind === 'runs' && command.commits.length > 1)
    return command.commits.map((commit) => ({ ...command, commits: [commit] }));
  return [command];
}

/** Builds a stand-in command that makes the prefetch load only `key` and the write's session. */
function buildSingleKeyPrefetchCommand(
  part: Command,
  key: Exclude<ApplyStep, { kind: 'record' | 'read' }>,
): Command {
  if (part.kind === 'runs') {
    // Keep one key of the read set, because it determines the record's slot.
    if ('kind' in key)
      return {
        ...part,
        commits: part.commits.map(({ readSet }) => ({
          readSet: readSet.slice(0, 1),
          ...(key.kind === 'receipt' ? { writeSet: [], receipts: [key] } : { writeSet: [key] }),
        })),
      };
    return { ...part, commits: [{ readSet: [{ key, revision: 0 }], writeSet: [] }] };
  }
  if (part.kind !== 'writes' || 'kind' in key) return part;
  const operation = { kind: 'increment', key, delta: 0, ttlMs: 0 } as const;
  return { ...part, writes: part.writes.map((write) => ({ ...write, operation })) };
}
