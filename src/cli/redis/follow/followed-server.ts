/** Holds the snapshot, the replication stream and the connections of one source server during `--follow`. */
import { closeSync } from 'node:fs';
import { setTimeout } from 'node:timers/promises';
import { messageOf } from '../../../errors.js';
import type { ServerOptions } from '../connection.js';
import type { ImportSession } from '../import-session.js';
import type { SnapshotFile } from '../snapshot-file.js';
import type { SnapshotImport } from '../snapshot-import.js';
import { RedisStore } from '../store.js';
import { ChangeReader } from './change-reader.js';
import { Follower, type FollowerOptions } from './follower.js';
import { failoverCause, HistoryLost, ReplicaLink } from './replica-link.js';
import { openTemporaryFile } from './spool.js';

export const reshardingCause = 'has moved slots or failed over';

/** The pause between rounds. Writes to one key within a round cost Quorate only one update. */
const roundPauseMs = 50;

export class FollowedServer {
  readonly link: ReplicaLink;
  readonly follower: Follower;
  private readonly options: FollowerOptions;
  private readonly snapshot: SnapshotFile;
  /** The replication offset and the selected database at which the replication stream starts. */
  private readonly start = { offset: 0, database: 0 };

  constructor(
    server: ServerOptions,
    { open }: ImportSession,
    options: Omit<FollowerOptions, 'openSource'> & { readonly queueBytesMax: number },
  ) {
    const stores: Promise<RedisStore>[] = [];
    const openSource = (database: number): Promise<RedisStore> =>
      (stores[database] ??= open({ ...server, database }, true).then(
        (each) => new RedisStore(each),
      ));
    this.options = { ...options, openSource };
    this.link = new ReplicaLink(server, options.queueBytesMax);
    this.follower = new Follower(this.options);
    this.snapshot = { name: `the snapshot of ${this.link.name}`, descriptor: openTemporaryFile() };
  }

  async receiveSnapshot(onProgress: (bytes: number) => void): Promise<void> {
    // These commands are needed later. Trying them now reveals a missing permission before the long
    // copy.
    const { connection } = await this.options.openSource(0);
    await connection.readAtomically([['ROLE'], ['COMMAND', 'INFO', 'dump']]);
    this.start.offset = await this.link.start(this.snapshot.descriptor, onProgress);
  }

  async checkSnapshot(run: SnapshotImport): Promise<void> {
    this.start.database = await run.check(this.snapshot);
  }

  async copySnapshot(run: SnapshotImport): Promise<void> {
    await run.copy(this.snapshot, (stored, result) => {
      this.link.stream.requireOpen();
      this.follower.recordCopy(stored, result, this.start.offset);
    });
    closeSync(this.snapshot.descriptor);
  }

  /** Applies the replication stream until the link fails or is closed. */
  async follow(): Promise<never> {
    const { link, options } = this;
    const { connection } = await options.openSource(0);
    const isSelected = (database: number): boolean => options.selection.databases.has(database);
    const changes = new ChangeReader(link, connection, this.start, isSelected);
    for (;;) {
      link.appliedOffset = changes.offset;
      await setTimeout(roundPauseMs);
      link.stream.requireOpen();
      await this.follower.runRound(changes, link.receivedOffset).catch((error: unknown) => {
        throw this.explainSourceError(error);
      });
    }
  }

  /** Waits until Quorate has applied the server's current replication offset, and resolves to that offset. */
  async catchUp(): Promise<number> {
    const { link } = this;
    const { connection } = await this.options.openSource(0);
    const info = String(await connection.execute('INFO', 'replication'));
    const offset = Number(/^master_repl_offset:(\d+)/m.exec(info)?.[1]);
    if (!info.includes(`master_replid:${link.replicationId}`) || Number.isNaN(offset))
      throw new HistoryLost(link.name, failoverCause);
    while (link.appliedOffset < offset) {
      link.stream.requireOpen();
      await setTimeout(roundPauseMs);
    }
    return offset;
  }

  /**
   * Converts an error of this source server to a HistoryLost that names the likely cause. Permission
   * errors and Quorate's errors are returned unchanged.
   */
  private explainSourceError(error: unknown): unknown {
    const { name } = this.link;
    if (!messageOf(error).startsWith(`${name}: `)) return error;
    const reply = messageOf(error).slice(`${name}: `.length);
    if (reply.startsWith('NOPERM')) return error;
    if (/^BUSY|timed out/.test(reply))
      return new HistoryLost(name, `is down, or too busy to reply within --timeout (${reply})`);
    const cause = /^(MOVED|ASK) /.test(reply) ? reshardingCause : 'is down or has failed over';
    return new HistoryLost(name, `${cause} (${reply})`);
  }
}
