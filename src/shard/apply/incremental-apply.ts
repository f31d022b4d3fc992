/**
 * Drives the steps of a command, which name the keys that they need. The old values of a whole command may be
 * more than memory holds, and reading them at once would keep the event loop from everything else.
 */
import type { ResultRoom } from '../../group/state-machine.js';
import type { ApplyRun, Steps } from './command-applier.js';
import type { Command } from './command-codec.js';
import type { CommandResult } from './command.js';
import type { Overlay } from './overlay.js';
import type { ElementEffect } from './optimistic-commit.js';
import type { NeededRecords } from './prefetch-planner.js';

interface ApplySources {
  readonly run: ApplyRun;
  readonly overlay: Overlay;
  readonly needed: NeededRecords;
}

/** Keys that work looks at in one turn of the event loop: some 10 ms. */
export const keysPerTurn = 2000;

/** Applies a command whose keys are all loaded. A promise only for one with many keys. */
export function applyLoaded(
  run: ApplyRun,
  command: Command,
  { room, nextTurn }: { readonly room: ResultRoom; readonly nextTurn: () => Promise<void> },
): CommandResult | Promise<CommandResult> {
  const steps = run.apply(command, room);
  const result = someSteps(steps);
  return result ?? manySteps(steps, nextTurn);
}

/** Undefined: there are more. */
function someSteps(steps: Steps<CommandResult>): CommandResult | undefined {
  for (let count = 0; count < keysPerTurn; count++) {
    const step = steps.next();
    if (step.done === true) return step.value;
  }
  return undefined;
}

async function manySteps(
  steps: Steps<CommandResult>,
  nextTurn: () => Promise<void>,
): Promise<CommandResult> {
  for (;;) {
    await nextTurn();
    const result = someSteps(steps);
    if (result !== undefined) return result;
  }
}

/** Applies a command part by part, each with what it needs. The parts say what the command says. */
export async function applyInParts(
  sources: ApplySources,
  command: Command,
  room: ResultRoom,
): Promise<CommandResult> {
  const results: CommandResult[] = [];
  for (const [n, part] of partsOf(command).entries())
    results.push(await applyPart(sources, part, (_, bytes) => room(n, bytes)));
  const [first, ...others] = results;
  if (first === undefined) throw new Error(`a command without parts: ${command.kind}`);
  const all = [first, ...others];
  return {
    ...first,
    results: all.flatMap((each) => each.results),
    ...(first.runs === undefined ? {} : { runs: all.flatMap((each) => each.runs ?? []) }),
  };
}

async function applyPart(
  { run, overlay, needed }: ApplySources,
  part: Command,
  room: ResultRoom,
): Promise<CommandResult> {
  const load = async (command: Command): Promise<void> => {
    overlay.release();
    await overlay.load(needed.of([command]));
  };
  if (part.kind !== 'writes' && part.kind !== 'runs') await load(part);
  const steps = run.apply(part, room);
  let step = steps.next();
  while (step.done !== true) {
    await load(narrowed(part, step.value));
    step = steps.next();
  }
  return step.value;
}

function partsOf(command: Command): readonly Command[] {
  if (command.kind === 'writes' && command.writes.length > 1)
    return command.writes.map((write) => ({ ...command, writes: [write] }));
  if (command.kind === 'expire' && command.due.length > 1)
    return command.due.map((due) => ({ ...command, due: [due] }));
  if (command.kind === 'runs' && command.runs.length > 1)
    return command.runs.map((run) => ({ ...command, runs: [run] }));
  return [command];
}

/** A command that needs this key, and the session of the write. */
function narrowed(part: Command, key: Uint8Array | ElementEffect): Command {
  if (part.kind === 'runs') {
    // The slot of an element is that of the keys that were read.
    if ('kind' in key)
      return {
        ...part,
        runs: part.runs.map(({ read }) => ({ read: read.slice(0, 1), effects: [key] })),
      };
    return { ...part, runs: [{ read: [{ key, revision: 0 }], effects: [] }] };
  }
  if (part.kind !== 'writes' || 'kind' in key) return part;
  const operation = { kind: 'increment', key, delta: 0, ttlMs: 0 } as const;
  return { ...part, writes: part.writes.map((write) => ({ ...write, operation })) };
}
