/**
 * Closes a shard for a planned promotion, and reopens it. The leader logs what the topology says, with its
 * map version. The higher version wins, so a leader with an old topology changes nothing.
 *
 * Invariant: a closed shard applies no write of a client, and commits no round. For example, a put that a node
 * has forwarded before it heard of the closure is either before the closure in the log, or refused.
 * A round that another shard has committed still finishes, and a cut waits for that.
 */
import type { Command } from '../codecs/command-codec.js';
import type { CommandResult, ShardClosure } from '../command.js';
import type { WorkingState } from '../state/working-state.js';
import { refused } from './write-slot.js';

export function applyClosure(state: WorkingState, logged: ShardClosure): void {
  // A summary with a closure implies the records of these levels.
  state.hasLevel4Records = true;
  state.hasLevel5Records = true;
  if (logged.mapVersion > state.closure.mapVersion) state.closure = logged;
}

/** Returns the result of a command that a closed shard refuses, or undefined if it applies the command. */
export function refuseWhileClosed(command: Command, logTimeMs: number): CommandResult | undefined {
  if (command.kind === 'writes')
    return { logTimeMs, results: command.writes.map(() => refused('closed')) };
  // The leader runs the jobs of a refused commit or round again, and then rejects them.
  if (command.kind === 'runs')
    return { logTimeMs, results: [], commitResults: command.commits.map(() => 'moving') };
  if (command.kind === 'commit' || command.kind === 'decide')
    return { logTimeMs, results: [], votes: ['changed'] };
  return undefined;
}
