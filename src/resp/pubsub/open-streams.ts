/**
 * A write-ahead record of the nodes that could miss a message if this node crashed now.
 *
 * Invariant: a node is on disk before a message for it counts as published, and until it has acknowledged
 * that message or its loss. For example, a node that is cut off answers a PUBLISH, and crashes. No other node
 * can tell that from the crash of a quiet node, but its next process finds the record, and reports the loss.
 * The other nodes cannot stand in for a failing disk, because they forget an open stream when they restart.
 */
import { existsSync } from 'node:fs';
import { join } from 'node:path';
import { readCheckedJson, writeCheckedJsonAsync } from '../../config/durable-file.js';
import type { Log } from '../../observe/log.js';
import type { Clock } from '../../runtime/clock.js';
import { messageOf, notAppliedError } from '../../runtime/errors.js';
import { withTimeout } from '../../runtime/waits.js';
import type { LossScope } from './broker.js';

const fileName = 'relay.json';
/** A publisher gives up on a hanging disk after this time, so that its client can turn to another node. */
const diskWaitMsMax = 30_000;

export interface OpenStream {
  readonly node: number;
  readonly stream: string;
  readonly scope: LossScope;
}

export interface OpenStreamsFile {
  /** Throws if the file is damaged. */
  read(): readonly OpenStream[];
  /** Resolves once the new content is durable. */
  write(streams: readonly OpenStream[]): Promise<void>;
}

export function createOpenStreamsFile(directory: string): OpenStreamsFile {
  const path = join(directory, fileName);
  return {
    read: () => (existsSync(path) ? (JSON.parse(readCheckedJson(path)) as OpenStream[]) : []),
    write: (streams) => writeCheckedJsonAsync(path, JSON.stringify(streams)),
  };
}

export class OpenStreams {
  private readonly file: OpenStreamsFile;
  private readonly log: Log;
  private readonly streamsByNode = new Map<number, OpenStream>();
  /** The number of changes so far. */
  private version = 0;
  /** The latest change that has added a node or widened its scope. Nobody waits for the others. */
  private neededVersion = 0;
  private savedVersion = 0;
  /** Defined while the file is written. It resolves to the reason of a failure. */
  private saving: Promise<string | undefined> | undefined;
  /** A write is repeated every second, but only the first failure of a series is logged. */
  private hasFailed = false;

  /** If the file is damaged, each of the `peers` counts as having missed messages. */
  constructor(file: OpenStreamsFile, log: Log, peers: readonly number[]) {
    this.file = file;
    this.log = log;
    try {
      for (const each of file.read()) this.streamsByNode.set(each.node, each);
    } catch (error) {
      log(
        'warn',
        { reason: messageOf(error) },
        `${fileName} is damaged: subscribers must reconnect`,
      );
      for (const node of peers)
        this.streamsByNode.set(node, { node, stream: '', scope: 'messages' });
    }
  }

  get isSaved(): boolean {
    return this.savedVersion >= this.neededVersion;
  }

  get isEmpty(): boolean {
    return this.streamsByNode.size === 0;
  }

  find(node: number): OpenStream | undefined {
    return this.streamsByNode.get(node);
  }

  set(open: OpenStream): void {
    const old = this.find(open.node);
    if (old?.stream === open.stream && old.scope === open.scope) return;
    this.streamsByNode.set(open.node, open);
    this.version++;
    if (old?.scope !== 'messages') this.neededVersion = this.version;
    void this.save();
  }

  delete(node: number): void {
    if (!this.streamsByNode.delete(node)) return;
    this.version++;
    void this.save();
  }

  /** Resolves when every node is on disk. Rejects with KvError. */
  async waitUntilSaved(clock: Pick<Clock, 'after'>): Promise<void> {
    const describeTimeout = (): string => `no answer within ${diskWaitMsMax / 1000} s`;
    const reason = await withTimeout(clock, diskWaitMsMax, this.save(), describeTimeout);
    if (reason !== undefined)
      throw notAppliedError(
        'KV_UNAVAILABLE',
        `this node cannot publish, because it cannot write ${fileName} (${reason}): check its disk`,
      );
  }

  /** Writes the pending changes, which may be none. Resolves to the reason of a failure. */
  save(): Promise<string | undefined> {
    if (this.savedVersion === this.version) return Promise.resolve(undefined);
    return (this.saving ??= this.writeChanges());
  }

  private async writeChanges(): Promise<string | undefined> {
    try {
      // The changes that one call makes for all nodes share a write.
      await Promise.resolve();
      while (this.savedVersion < this.version) {
        const { version } = this;
        await this.file.write([...this.streamsByNode.values()]);
        this.savedVersion = version;
        this.hasFailed = false;
      }
      return undefined;
    } catch (error) {
      if (!this.hasFailed)
        this.log('warn', { reason: messageOf(error) }, `cannot write ${fileName}`);
      this.hasFailed = true;
      return messageOf(error);
    } finally {
      this.saving = undefined;
    }
  }
}
