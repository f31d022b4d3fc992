/**
 * An in-memory backup store that records its reads. It uses the freedoms of `BackupStore`, at random from
 * a seed: calls overtake each other, and a listing is neither sorted nor atomic. On demand
 * or at random, it also replies wrongly once.
 */
import { createAndReadBack, type BackupStore } from '../../../src/backup/stores/store.js';
import { SimRandom } from '../../sim/random.js';

/** A call waits for up to this many microtasks before it takes effect, and again afterwards. */
const delayMax = 8;

export class InjectedStoreFailure extends Error {}

/**
 * The wrong replies to a read: no such file, a gateway's page, a body that ends early, and a flipped bit.
 * A listing can only be wrong by omitting an entry. A write or removal that a gateway has answered looks
 * like a failed call above `S3Store`, so `failureShare` covers it.
 */
export const wrongReadKinds = ['missing', 'page', 'short', 'altered'] as const;
type WrongReadKind = (typeof wrongReadKinds)[number];
export type WrongReplyKind = WrongReadKind | 'omitted';

const gatewayPage = Buffer.from('<html><body>Down for maintenance</body></html>');

export class MemoryStore implements BackupStore {
  readonly name = 'memory';
  readonly files = new Map<string, Buffer>();
  /** The length in bytes of each read from a pack. */
  packReads: number[] = [];
  /** The share of calls that fail. Half of them have taken effect. */
  failureShare = 0;
  /** The share of reads and listings that reply wrongly, among those whose path is not in `wrongReplies`. */
  wrongReplyShare = 0;
  /**
   * The wrong replies so far, by the file that was read or the directory that was listed. The random ones
   * spare these paths, so that none is wrong twice. Clear the map between commands to allow more.
   */
  readonly wrongReplies = new Map<string, WrongReplyKind>();
  private readonly orders: {
    readonly kind: WrongReplyKind;
    readonly isTarget: (path: string) => boolean;
  }[] = [];
  private readonly random: SimRandom;

  constructor(seed = 1) {
    this.random = new SimRandom(seed);
  }

  /**
   * Makes one reply wrong: that of the next read whose path `isTarget` accepts, or for 'omitted' that of
   * the next listing with such an entry. `isTarget` is only asked about replies that the kind would change.
   */
  replyWronglyOnce(kind: WrongReplyKind, isTarget: (path: string) => boolean = () => true): void {
    this.orders.push({ kind, isTarget });
  }

  async list(folder: string): Promise<ReadonlyMap<string, number>> {
    const prefix = folder === '' ? '' : `${folder}/`;
    const paths = [...this.files.keys()].filter((path) => path.startsWith(prefix));
    return this.run(() => {
      const entries = new Map<string, number>();
      for (const path of this.random.shuffled(paths)) {
        const [name, bytes] = [
          path.slice(prefix.length).replace(/\/.*/, '/'),
          this.files.get(path),
        ];
        if (bytes !== undefined) entries.set(name, bytes.length);
      }
      const names = [...entries.keys()];
      const omitted =
        names.find((name) => this.takeOrder(['omitted'], prefix + name) !== undefined) ??
        (this.isRandomlyWrong(prefix) ? names[0] : undefined);
      if (omitted !== undefined) {
        entries.delete(omitted);
        this.wrongReplies.set(prefix, 'omitted');
      }
      return entries;
    });
  }

  read(
    path: string,
    { from, length } = { from: 0, length: Infinity },
  ): Promise<Buffer | undefined> {
    return this.run(() => {
      const bytes = this.files.get(path)?.subarray(from, from + length);
      if (path.startsWith('data/')) this.packReads.push(bytes?.byteLength ?? 0);
      const reply = bytes && Buffer.from(bytes);
      const kinds = listWrongReads(reply);
      const kind =
        this.takeOrder(kinds, path) ??
        (this.isRandomlyWrong(path) ? this.random.shuffled(kinds)[0] : undefined);
      if (kind === undefined) return reply;
      this.wrongReplies.set(path, kind);
      return this.falsify(kind, reply ?? Buffer.alloc(0), length);
    });
  }

  /** This store keeps no times, so leases go by the clock of the repository. */
  measureAgeMs(): Promise<number | undefined> {
    return Promise.resolve(undefined);
  }

  write(path: string, bytes: Uint8Array): Promise<void> {
    return this.run(() => {
      this.files.set(path, Buffer.from(bytes));
    });
  }

  create(path: string, bytes: Uint8Array): Promise<boolean> {
    // The real stores learn the outcome from reads, which matters only if those can be wrong.
    if (this.wrongReplyShare === 0 && this.orders.length === 0)
      return this.createAtomically(path, bytes);
    return createAndReadBack(this, path, bytes, async () => {
      await this.createAtomically(path, bytes);
    });
  }

  private createAtomically(path: string, bytes: Uint8Array): Promise<boolean> {
    return this.run(() => {
      const stored = this.files.get(path) ?? Buffer.from(bytes);
      this.files.set(path, stored);
      return stored.equals(bytes);
    });
  }

  remove(path: string): Promise<void> {
    return this.run(() => {
      this.files.delete(path);
    });
  }

  copy(from: string, to: string): void {
    this.files.set(to, this.files.get(from) ?? Buffer.alloc(0));
  }

  private takeOrder<Kind extends WrongReplyKind>(
    kinds: readonly Kind[],
    path: string,
  ): Kind | undefined {
    for (const [index, order] of this.orders.entries()) {
      const kind = kinds.find((each) => each === order.kind);
      if (kind === undefined || !order.isTarget(path)) continue;
      this.orders.splice(index, 1);
      return kind;
    }
    return undefined;
  }

  /** Draws no random number while the share is 0, so that the seeds of other tests keep their runs. */
  private isRandomlyWrong(path: string): boolean {
    const { wrongReplyShare: share } = this;
    return share > 0 && !this.wrongReplies.has(path) && this.random.chance(share);
  }

  private falsify(kind: WrongReadKind, bytes: Buffer, length: number): Buffer | undefined {
    const pickOffset = (): number => this.random.integer(0, bytes.length - 1);
    switch (kind) {
      case 'missing':
        return undefined;
      case 'page':
        return Buffer.from(gatewayPage.subarray(0, length));
      case 'short':
        return bytes.subarray(0, pickOffset());
      case 'altered': {
        const offset = pickOffset();
        bytes.writeUInt8(bytes.readUInt8(offset) ^ (1 << this.random.integer(0, 7)), offset);
        return bytes;
      }
    }
  }

  private async run<T>(takeEffect: () => T): Promise<T> {
    await this.delayOrFail();
    const result = takeEffect();
    await this.delayOrFail();
    return result;
  }

  private async delayOrFail(): Promise<void> {
    for (let left = this.random.integer(0, delayMax); left > 0; left--) await Promise.resolve();
    if (this.random.chance(this.failureShare / 2)) throw new InjectedStoreFailure();
  }
}

/** Returns the kinds of wrong reply that differ from this right one. */
function listWrongReads(reply: Buffer | undefined): readonly WrongReadKind[] {
  if (reply === undefined) return ['page'];
  return reply.length === 0 ? ['missing', 'page'] : wrongReadKinds;
}
