/**
 * Saves the latest topology in the data directory. A node without a metadata replica needs this
 * copy after a restart, to find the other nodes.
 */
import { join } from 'node:path';
import { readCheckedJson, writeCheckedJson } from '../config/durable-file.js';
import { parseTopology, type Topology } from '../meta/topology/topology.js';
import type { Cancel, Clock } from '../runtime/clock.js';

const topologyFileName = 'topology.json';

/**
 * The minimum interval between writes. Each write serializes the whole topology, which blocks the
 * event loop for 40 ms with 16,384 shards.
 */
const writeIntervalMs = 1000;

/**
 * Saves the newest topology at most once a second; the first is written immediately. A node that is
 * killed before a write restarts with a stale topology, and catches up like any node that was
 * offline.
 */
export class TopologyCacheWriter {
  private readonly clock: Clock;
  private readonly write: (topology: Topology) => void;
  private unsavedTopology: Topology | undefined;
  /** The version of the last topology that was written, or that waits to be written. */
  private savedVersion = 0;
  /** Cancels the cooldown timer, which runs for one second after each write. */
  private cancelCooldown: Cancel | undefined;

  constructor(clock: Clock, write: (topology: Topology) => void) {
    this.clock = clock;
    this.write = write;
  }

  save(topology: Topology): void {
    // A restart does not need the progress of restore points or of a standby, which would otherwise
    // block the event loop with an fsync every few seconds.
    if (topology.stableVersion !== undefined && topology.stableVersion <= this.savedVersion) return;
    this.savedVersion = topology.version;
    this.unsavedTopology = topology;
    if (this.cancelCooldown === undefined) this.writePending();
  }

  /** Writes any pending topology and stops the timer. */
  close(): void {
    this.cancelCooldown?.();
    if (this.unsavedTopology !== undefined) this.write(this.unsavedTopology);
    this.unsavedTopology = undefined;
  }

  private writePending(): void {
    const { unsavedTopology } = this;
    this.cancelCooldown = undefined;
    if (unsavedTopology === undefined) return;
    this.unsavedTopology = undefined;
    this.write(unsavedTopology);
    this.cancelCooldown = this.clock.after(writeIntervalMs, () => {
      this.writePending();
    });
  }
}

/**
 * Reads the saved topology. Returns undefined if the file is missing or unreadable; the node then
 * asks the nodes given by `--join` or `--initial-cluster`.
 */
export function readTopologyCache(directory: string): Topology | undefined {
  try {
    return parseTopology(readCheckedJson(join(directory, topologyFileName)));
  } catch {
    return undefined;
  }
}

/**
 * Saves the topology with fsync. After a power failure of several nodes there may be no node left
 * to ask, and without a topology no node knows which slots its shards serve. Throws if the
 * directory is not writable.
 */
export function writeTopologyCache(directory: string, topology: Topology): void {
  writeCheckedJson(join(directory, topologyFileName), JSON.stringify(topology));
}
