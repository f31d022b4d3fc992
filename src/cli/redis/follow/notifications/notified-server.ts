/**
 * Keeps Quorate equal to a server that forbids PSYNC. It subscribes to the server's keyspace
 * notifications, and then scans it. A key that never changes is returned by the scan, and any other key
 * is named by a notification, after which it is copied again. The work is done in *rounds*, each of which
 * copies a limited number of keys.
 *
 * Consumer groups are the exception, because XREADGROUP, XACK and XCLAIM send no notification. If one of
 * them has run, `catchUp` reads all streams with groups again, and copies those that differ.
 */
import { setTimeout } from 'node:timers/promises';
import { formatAddress } from '../../../../config/address.js';
import { Semaphore } from '../../../../runtime/semaphore.js';
import type { ServerOptions } from '../../connection.js';
import type { ImportSession } from '../../import-session.js';
import type { KeySelection } from '../../key-selection.js';
import {
  createSourceOpener,
  explainSourceError,
  roundPauseMs,
  type ClientWrite,
  type FollowedServer,
  type FollowProgress,
} from '../followed-server.js';
import { KeyCopier, type CopierOptions, type CopyListener, type SourceKey } from '../key-copier.js';
import { ChangedKeys, type ChangedKey } from './changed-keys.js';
import { isProbeKey, Probe } from './event-classes.js';
import type { ServerState } from './server-state.js';
import { SourceMonitor } from './source-monitor.js';
import { Subscriber } from './subscriber.js';

export interface NotifiedOptions extends Omit<CopierOptions, 'openSource'> {
  readonly selection: KeySelection;
  readonly pattern: string | undefined;
  /** True if the user allows a probe, which writes to the source. */
  readonly mayProbe: boolean;
}

const checkIntervalMs = 1000;
/** A round copies at most this many changed keys, so that the scan and the checks get their turns. */
const roundKeysMax = 4000;
/**
 * A large value is not copied again during a *cooldown*, which lasts this many times as long as its last
 * copy. That limits the share of time for which its DUMP blocks the source.
 */
const cooldownFactor = 10;
const groupStreamsMax = 1_000_000;
/** These events report a read, or accompany another event of the same write. */
const redundantEvents = /^(keymiss|new|overwritten|type_changed)$/;
/** These events do not prove that a client writes. */
const expiryEvents = /^(expired|evicted|hexpired)$/;

export class NotifiedServer implements FollowedServer {
  /** The number of keys that the scan has copied. */
  copiedCount = 0;
  private readonly name: string;
  private readonly options: NotifiedOptions & CopierOptions;
  private readonly subscriber: Subscriber;
  private readonly probe: Probe | undefined;
  private readonly copier: KeyCopier;
  private readonly changed = new ChangedKeys();
  /** The streams that may have consumer groups, with the digests of their last copies. */
  private readonly groupStreams = new Map<string, SourceKey>();
  /** The time at which the cooldown of each large value ends. */
  private readonly cooldownEndsMs = new Map<string, number>();
  /** Rounds and `catchUp` exclude each other, so that `groupStreams` is complete when `catchUp` reads it. */
  private readonly mutex = new Semaphore(1);
  private monitor: Promise<SourceMonitor> | undefined;
  private checkedAtMs = 0;
  /** The server's state at the previous `catchUp`. Quorate has or will get all changes of groups before it. */
  private stateOfGroups: ServerState | undefined;
  /** `catchUp` waits for the changes up to this position, so their keys skip the cooldown. */
  private awaitedPosition = 0;
  private hasAnnouncedEviction = false;
  /** The key of the previous event, if that event was the expiry of a hash field. */
  private expiringHash: string | undefined;
  private updateCount = 0;
  private lastWrite: ClientWrite | undefined;

  constructor(
    server: ServerOptions,
    session: Pick<ImportSession, 'open'>,
    options: NotifiedOptions,
  ) {
    this.name = formatAddress(server);
    this.options = { ...options, openSource: createSourceOpener(server, session) };
    this.probe = options.mayProbe ? new Probe() : undefined;
    this.copier = new KeyCopier(this.options, false);
    this.subscriber = new Subscriber(server, (...event) => this.noteEvent(...event));
  }

  get progress(): FollowProgress {
    const { changed, updateCount, lastWrite } = this;
    const lagMs = Math.max(0, Date.now() - (changed.oldest?.changedAtMs ?? Infinity));
    return { lagMs, backlog: changed.size, updateCount, rejected: this.copier.rejected, lastWrite };
  }

  /** Subscribes at the first call. Resolves to the selected databases that had keys at that time. */
  async subscribe(): Promise<readonly number[]> {
    const { firstState } = await this.getMonitor();
    return [...this.options.selection.databases.keys()].filter((each) => firstState.hasKeys(each));
  }

  /** Yields the selected keys page by page. A key may appear on two pages. */
  async *scan(): AsyncGenerator<readonly SourceKey[], undefined> {
    const { openSource, pattern } = this.options;
    for (const database of await this.subscribe())
      for await (const page of (await openSource(database)).keys(pattern)) {
        const keys = page.flatMap((key) => this.selectKey(database, key) ?? []);
        yield [...new Map(keys.map((key) => [key.name, key])).values()];
      }
  }

  /** Copies a page of the scan and then some changed keys, and checks the server if that is due. */
  runRound(scanned: readonly SourceKey[] = []): Promise<void> {
    return this.runExclusively(async () => {
      await this.copy(scanned, (_, copy) => (this.copiedCount += copy === undefined ? 0 : 1));
      const nowMs = Date.now();
      for (const [name, untilMs] of this.cooldownEndsMs)
        if (untilMs <= nowMs) this.cooldownEndsMs.delete(name);
      const isDue = ({ name, position }: ChangedKey): boolean =>
        position <= this.awaitedPosition || !this.cooldownEndsMs.has(name);
      await this.changed.take(roundKeysMax, isDue, (keys) =>
        this.copy(keys, ({ digest, position, key }) => {
          this.updateCount++;
          // A key with a digest gets here only if it differed, so a consumer has changed that stream.
          if (digest !== undefined) this.noteClientWrite({ position, key });
        }),
      );
      if (Date.now() - this.checkedAtMs < checkIntervalMs) return;
      await (await this.getMonitor()).check();
      this.checkedAtMs = Date.now();
    });
  }

  async follow(): Promise<never> {
    for (;;) {
      if (this.changed.size - this.cooldownEndsMs.size < roundKeysMax)
        await setTimeout(roundPauseMs);
      await this.runRound();
    }
  }

  async catchUp(): Promise<number> {
    const position = await this.runExclusively(async () => {
      const monitor = await this.getMonitor();
      const state = await monitor.check();
      if (state.mayHaveChangedGroups(this.stateOfGroups ?? monitor.firstState))
        for (const stream of this.groupStreams.values()) this.changed.add(stream, Date.now());
      this.stateOfGroups = state;
      const command = state.findModuleCall(monitor.firstState);
      if (command !== undefined) this.options.onOmission(`the data of commands such as ${command}`);
      return (this.awaitedPosition = this.changed.position);
    });
    while ((this.changed.oldest?.position ?? Infinity) <= position) {
      this.subscriber.requireOpen();
      await setTimeout(roundPauseMs);
    }
    return position;
  }

  close(): void {
    this.subscriber.close();
  }

  private getMonitor(): Promise<SourceMonitor> {
    const { subscriber, probe } = this;
    const hasAnnouncedEviction = (): boolean => this.hasAnnouncedEviction;
    return (this.monitor ??= this.options
      .openSource(0)
      .then(({ connection }) =>
        SourceMonitor.start({ connection, subscriber, probe, hasAnnouncedEviction }),
      ));
  }

  private runExclusively<T>(task: () => Promise<T>): Promise<T> {
    return this.mutex.run(async () => {
      this.subscriber.requireOpen();
      try {
        return await task();
      } catch (error) {
        throw explainSourceError(this.name, error);
      }
    });
  }

  private selectKey(database: number, key: Buffer): SourceKey | undefined {
    const name = this.options.selection.findStoredKey(database, key)?.toString('latin1');
    return name === undefined ? undefined : { database, key, name };
  }

  private noteEvent(database: number, event: string, key: Buffer): void {
    if (event === 'evicted') this.hasAnnouncedEviction = true;
    if (redundantEvents.test(event) || this.probe?.noteEvent(event, key) === true) return;
    const selected = this.selectKey(database, key);
    if (selected === undefined) return;
    this.changed.add(selected, Date.now());
    // Redis announces `del` after the expiry of a hash's last field.
    const isExpiry =
      expiryEvents.test(event) || (event === 'del' && this.expiringHash === selected.name);
    this.expiringHash = event === 'hexpired' ? selected.name : undefined;
    // The probes of another import would otherwise keep this one from ending.
    if (!isExpiry && !isProbeKey(key))
      this.noteClientWrite({ position: this.changed.position, key });
  }

  private noteClientWrite(write: ClientWrite): void {
    if (write.position > (this.lastWrite?.position ?? 0)) this.lastWrite = write;
  }

  /** Copies keys, and remembers the large values and the streams with groups among them. */
  private copy<Key extends SourceKey>(
    keys: readonly Key[],
    listener: CopyListener<Key>,
  ): Promise<void> {
    return this.copier.copy(keys, (copied, copy) => {
      const { database, key, name } = copied;
      if (copy !== undefined && this.copier.largeValues.has(name))
        this.cooldownEndsMs.set(
          name,
          Date.now() + cooldownFactor * (Date.now() - copy.startedAtMs),
        );
      const digest = copy?.streamDigest;
      if (digest === undefined) this.groupStreams.delete(name);
      else {
        this.groupStreams.set(name, { database, key: Buffer.from(key), name, digest });
        if (this.groupStreams.size > groupStreamsMax)
          throw new Error(
            `${this.name} has more than ${groupStreamsMax} streams with consumer groups: import it in parts, with --match`,
          );
      }
      listener(copied, copy);
    });
  }
}
