/**
 * An in-memory disk with realistic failure modes. Written bytes survive a process crash at once,
 * but a power failure only after a sync; until then, any of their sectors may be lost. File names
 * behave likewise until their directory is synced.
 *
 * A failed sync simulates the worst case: the file reads back as written and the next sync
 * succeeds, but the bytes never become durable unless they are written again.
 *
 * The disk also uses the other freedoms of `Disk`, at random from a seed. A listing has any
 * order. A process may die in the middle of a write, or between a truncation and its sync. As with
 * O_DSYNC, a write makes only its own bytes durable.
 */
import { basename, dirname } from 'node:path';
import type { Disk, DiskFile } from '../../../storage/index.js';
import { SimRandom } from '../../sim/random.js';

/** Returns a random unsigned 32-bit integer. */
export type RandomNumber = () => number;

/** Creates a seeded generator (xorshift32), so that a failing run can be repeated. */
export function randomFrom(seed: number): RandomNumber {
  let state = seed >>> 0 || 1;
  return () => {
    state ^= state << 13;
    state ^= state >>> 17;
    state ^= state << 5;
    state >>>= 0;
    return state;
  };
}

/** A file system call, as passed to the disk's hook. */
export interface DiskOperation {
  readonly kind:
    | 'makeDirectory'
    | 'list'
    | 'create'
    | 'open'
    | 'read'
    | 'write'
    | 'truncate'
    | 'remove'
    | 'syncDirectory'
    | 'close';
  readonly path: string;
  /** The length of a read or write. */
  readonly bytes?: number;
}

/** The content of a file, independent of its name (an inode). */
class Content {
  /** The bytes as reads see them. The capacity grows by doubling. */
  private bytes: Buffer;
  private size: number;
  private durableSize: number;
  /**
   * The old contents of the sectors written since the last sync. A power failure may restore them.
   */
  private readonly unsynced = new Map<number, Buffer>();
  /** The old contents of the sectors whose sync failed. A power failure always restores them. */
  private readonly neverWritten = new Map<number, Buffer>();

  private readonly sectorBytes: number;

  constructor(bytes: Uint8Array, sectorBytes: number) {
    this.sectorBytes = sectorBytes;
    this.bytes = Buffer.alloc(this.wholeSectors(bytes.length));
    this.bytes.set(bytes);
    this.size = bytes.length;
    this.durableSize = bytes.length;
  }

  clone(): Content {
    const clone = new Content(this.visible, this.sectorBytes);
    clone.reserve(this.durableSize);
    clone.durableSize = this.durableSize;
    for (const [sector, before] of this.unsynced) clone.unsynced.set(sector, before);
    for (const [sector, before] of this.neverWritten) clone.neverWritten.set(sector, before);
    return clone;
  }

  get visible(): Buffer {
    return this.bytes.subarray(0, this.size);
  }

  write(bytes: Uint8Array, position: number): void {
    if (bytes.length === 0) return;
    const { sectorBytes } = this;
    const end = position + bytes.length;
    this.reserve(end);
    const last = Math.floor((end - 1) / sectorBytes);
    for (let sector = Math.floor(position / sectorBytes); sector <= last; sector++) {
      if (this.unsynced.has(sector)) continue;
      const start = sector * sectorBytes;
      const before =
        this.neverWritten.get(sector) ?? this.bytes.subarray(start, start + sectorBytes);
      this.unsynced.set(sector, Buffer.from(before));
      this.neverWritten.delete(sector);
    }
    this.bytes.set(bytes, position);
    this.size = Math.max(this.size, end);
  }

  /** Changes the size. Until the next sync, a power failure may bring back the bytes that are cut off. */
  truncate(size: number): void {
    this.reserve(size);
    if (size < this.size) this.write(Buffer.alloc(this.size - size), size);
    this.size = size;
  }

  /** Syncs the bytes of one write. A new size is durable only if they could not be found without it. */
  syncRange(position: number, end: number, hasGrown: boolean): void {
    const { sectorBytes } = this;
    const syncsSize = hasGrown || end > this.durableSize;
    for (const sector of this.unsynced.keys()) {
      const start = sector * sectorBytes;
      const isWritten = position < end && start < end && start + sectorBytes > position;
      if (isWritten || (syncsSize && start >= this.size)) this.unsynced.delete(sector);
    }
    if (syncsSize) this.durableSize = this.size;
  }

  sync(): void {
    this.unsynced.clear();
    this.durableSize = this.size;
  }

  failSync(): void {
    for (const [sector, before] of this.unsynced) this.neverWritten.set(sector, before);
    this.unsynced.clear();
  }

  /**
   * Simulates a power failure: each unsynced sector keeps its new or old content, or rarely a mix.
   */
  cutPower(random: RandomNumber): void {
    const { sectorBytes } = this;
    const survival = random() % 4;
    const choice = random();
    const grownBy = this.size - this.durableSize;
    // A file grows as its pages are written back, so it may end anywhere in the new part.
    const partly = grownBy > 0 && choice % 8 === 1 ? (choice >>> 3) % grownBy : 0;
    const size = choice % 2 === 0 ? this.size : this.durableSize + partly;
    for (const [sector, before] of this.unsynced) {
      if (random() % 4 <= survival) continue;
      const kept = random() % 16 === 0 ? random() % sectorBytes : 0;
      this.bytes.set(before.subarray(kept), sector * sectorBytes + kept);
    }
    for (const [sector, before] of this.neverWritten) this.bytes.set(before, sector * sectorBytes);
    this.neverWritten.clear();
    this.bytes.fill(0, size);
    this.size = size;
    this.sync();
  }

  private reserve(capacity: number): void {
    if (capacity <= this.bytes.length) return;
    const grown = Buffer.alloc(this.wholeSectors(Math.max(capacity, 2 * this.bytes.length)));
    grown.set(this.visible);
    this.bytes = grown;
  }

  private wholeSectors(bytes: number): number {
    return Math.ceil(bytes / this.sectorBytes) * this.sectorBytes;
  }
}

export class SimulatedDisk {
  /** Called before each operation takes effect. It may throw to fail the operation, or delay it. */
  hook: (operation: DiskOperation) => void | Promise<void> = () => undefined;
  /** The capacity of the disk. A write beyond it is partial and fails with ENOSPC. */
  bytesMax = Infinity;
  readonly operations: DiskOperation[] = [];

  private names = new Map<string, Content>();
  private durableNames = new Map<string, Content>();
  private readonly directories = new Set<string>();
  private life = 0;
  private readonly random: SimRandom;
  private readonly sectorBytes: number;

  /** `sectorBytes` is the unit of atomic writes. Small sectors let even small writes tear. */
  constructor(sectorBytes = 512, seed = 1) {
    this.random = new SimRandom(seed);
    this.sectorBytes = sectorBytes;
  }

  /**
   * Returns the disk interface for one process. After a kill or power failure, its calls never
   * settle.
   */
  mount(): Disk {
    const { life } = this;
    const enter = (kind: DiskOperation['kind'], path: string): Promise<void> =>
      this.enter({ kind, path }, life);
    return {
      makeDirectory: async (path) => {
        await enter('makeDirectory', path);
        this.directories.add(path);
      },
      list: async (path) => {
        await enter('list', path);
        return this.list(path);
      },
      create: async (path) => {
        await enter('create', path);
        this.requireDirectory(dirname(path));
        if (this.names.has(path)) throw systemError('EEXIST', path);
        const content = new Content(Buffer.alloc(0), this.sectorBytes);
        this.names.set(path, content);
        return this.fileOf(content, path, life);
      },
      open: async (path) => {
        await enter('open', path);
        return this.fileOf(this.contentOf(path), path, life);
      },
      remove: async (path) => {
        await enter('remove', path);
        if (!this.names.delete(path)) throw systemError('ENOENT', path);
      },
      syncDirectory: async (path) => {
        await enter('syncDirectory', path);
        this.requireDirectory(path);
        this.syncNames(path);
      },
    };
  }

  /** Simulates kill -9: the process ends, and all written data stays. */
  kill(): void {
    this.life++;
    this.hook = () => undefined;
  }

  /**
   * Simulates a power failure, which randomly keeps or loses each unsynced sector and file name.
   */
  cutPower(random: RandomNumber): void {
    this.kill();
    const survivors = new Map(this.durableNames);
    for (const [name, content] of this.names) {
      if (this.durableNames.get(name) !== content && random() % 2 === 0)
        survivors.set(name, content);
    }
    for (const name of this.durableNames.keys()) {
      if (!this.names.has(name) && random() % 2 === 0) survivors.delete(name);
    }
    for (const content of new Set(survivors.values())) content.cutPower(random);
    this.names = survivors;
    this.durableNames = new Map(survivors);
  }

  /** Returns the bytes of a file, which a test may inspect or corrupt in place. */
  bytesOf(path: string): Buffer {
    return this.contentOf(path).visible;
  }

  /** Creates a durable file with the given content. */
  place(path: string, bytes: Uint8Array): void {
    const content = new Content(bytes, this.sectorBytes);
    this.directories.add(dirname(path));
    this.names.set(path, content);
    this.durableNames.set(path, content);
  }

  /** Returns the sorted paths of all files. */
  paths(): readonly string[] {
    return [...this.names.keys()].sort();
  }

  /**
   * Copies the disk, including its unsynced state, so that a test can corrupt it in several ways.
   */
  copy(): SimulatedDisk {
    const copy = new SimulatedDisk(this.sectorBytes, this.random.bits());
    for (const directory of this.directories) copy.directories.add(directory);
    const clones = new Map<Content, Content>();
    const cloneOf = (content: Content): Content => {
      const clone = clones.get(content) ?? content.clone();
      clones.set(content, clone);
      return clone;
    };
    for (const [name, content] of this.names) copy.names.set(name, cloneOf(content));
    for (const [name, content] of this.durableNames) copy.durableNames.set(name, cloneOf(content));
    return copy;
  }

  private fileOf(content: Content, path: string, life: number): DiskFile {
    let closed = false;
    // This is also checked when an operation ends, because a file must not be closed during one.
    const assertOpen = (): void => {
      if (closed) throw systemError('EBADF', path);
    };
    return {
      read: async (position, length) => {
        assertOpen();
        await this.enter({ kind: 'read', path, bytes: length }, life);
        assertOpen();
        return Buffer.from(content.visible.subarray(position, position + length));
      },
      writeDurably: async (bytes, position) => {
        if (life !== this.life) return forever();
        assertOpen();
        const grows = Math.max(0, position + bytes.length - content.visible.length);
        const fits = bytes.length - Math.max(0, grows - (this.bytesMax - this.used()));
        if (fits < bytes.length) {
          content.write(bytes.subarray(0, Math.max(0, fits)), position);
          throw systemError('ENOSPC', path);
        }
        const original = Buffer.from(bytes);
        const early = this.random.chance(0.25) ? this.random.integer(0, fits) : fits;
        content.write(bytes.subarray(0, early), position);
        // At this point some or all bytes are visible but not synced, so a power failure can lose them.
        try {
          await this.enter({ kind: 'write', path, bytes: bytes.length }, life);
          assertOpen();
        } catch (error) {
          content.write(bytes.subarray(early), position + early);
          content.failSync();
          throw error;
        }
        if (!original.equals(bytes))
          throw new Error(`the bytes of a write to ${path} were modified`);
        content.write(bytes.subarray(early), position + early);
        content.syncRange(position, position + bytes.length, grows > 0);
      },
      truncateDurably: async (length) => {
        if (life !== this.life) return forever();
        assertOpen();
        if (this.random.chance(0.5)) content.truncate(length);
        await this.enter({ kind: 'truncate', path }, life);
        assertOpen();
        content.truncate(length);
        content.sync();
      },
      size: async () => {
        assertOpen();
        return content.visible.length;
      },
      close: async () => {
        assertOpen();
        await this.enter({ kind: 'close', path }, life);
        closed = true;
      },
    };
  }

  private contentOf(path: string): Content {
    const content = this.names.get(path);
    if (content === undefined) throw systemError('ENOENT', path);
    return content;
  }

  private list(path: string): readonly string[] {
    this.requireDirectory(path);
    const all = [...this.names.keys(), ...this.directories];
    return this.random.shuffled(
      all.filter((name) => dirname(name) === path).map((name) => basename(name)),
    );
  }

  private requireDirectory(path: string): void {
    if (!this.directories.has(path)) throw systemError('ENOENT', path);
  }

  private syncNames(path: string): void {
    for (const name of this.durableNames.keys()) {
      if (dirname(name) === path && !this.names.has(name)) this.durableNames.delete(name);
    }
    for (const [name, content] of this.names) {
      if (dirname(name) === path) this.durableNames.set(name, content);
    }
  }

  private used(): number {
    let bytes = 0;
    for (const content of this.names.values()) bytes += content.visible.length;
    return bytes;
  }

  private async enter(operation: DiskOperation, life: number): Promise<void> {
    if (life !== this.life) return forever();
    this.operations.push(operation);
    await this.hook(operation);
    if (life !== this.life) return forever();
  }
}

/** Returns a promise that never settles, for calls from a dead process. */
function forever(): Promise<never> {
  return new Promise<never>(() => undefined);
}

function systemError(code: string, path: string): Error {
  return Object.assign(new Error(`${code}: simulated, '${path}'`), { code });
}
