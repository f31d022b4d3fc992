/**
 * The last topology a node knew, in its data directory: a node without the metadata group needs to
 * know whom to ask when it starts again.
 */
import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { writeFileDurably } from '../config/durable-file.js';
import { parseTopology, type Topology } from '../meta/topology.js';
import type { Cancel, Clock } from '../observe/clock.js';

const fileName = 'topology.json';

/** Between two writes: each writes the whole, which takes the event loop 40 ms at 16,384 shards. */
const writeIntervalMs = 1000;

/**
 * Keeps the newest topology: the first is written at once, later ones at most once a second. A node that
 * is killed in between begins with an older one, as one that was away does.
 */
export class TopologyCacheWriter {
  private readonly clock: Clock;
  private readonly write: (topology: Topology) => void;
  private pending: Topology | undefined;
  /** Set for a second after each write. */
  private cancelCooldown: Cancel | undefined;

  constructor(clock: Clock, write: (topology: Topology) => void) {
    this.clock = clock;
    this.write = write;
  }

  save(topology: Topology): void {
    this.pending = topology;
    if (this.cancelCooldown === undefined) this.writePending();
  }

  /** What waits is written. */
  close(): void {
    this.cancelCooldown?.();
    if (this.pending !== undefined) this.write(this.pending);
    this.pending = undefined;
  }

  private writePending(): void {
    const { pending } = this;
    this.cancelCooldown = undefined;
    if (pending === undefined) return;
    this.pending = undefined;
    this.write(pending);
    this.cancelCooldown = this.clock.after(writeIntervalMs, () => {
      this.writePending();
    });
  }
}

/** Undefined when there is none, or none that can be read: then others are asked, by `--join` or `--initial-cluster`. */
export function readTopologyCache(directory: string): Topology | undefined {
  try {
    // Written by this program, whole or not at all.
    return parseTopology(readFileSync(join(directory, fileName), 'utf8'));
  } catch {
    return undefined;
  }
}

/**
 * Synced: after a power cut of several nodes there may be no node to ask, and without a topology none of
 * them knows which slots its shards serve. Throws when the directory cannot be written.
 */
export function writeTopologyCache(directory: string, topology: Topology): void {
  writeFileDurably(join(directory, fileName), JSON.stringify(topology));
}
