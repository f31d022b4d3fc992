/**
 * Confirms bad news from a store by asking again. A gateway, a cache or a network file system can give
 * one wrong reply that looks like any other, so a file counts as missing or damaged only if two reads
 * say so, and as absent from a directory only if two listings lack it.
 *
 * Example: the first read of a pack returns a flipped bit, and fails its hash. The second read passes,
 * and the caller never learns of the first. A read that passes is not repeated.
 */

/** A byte range of a file. */
export interface FilePart {
  readonly from: number;
  readonly length: number;
}

/** The reading half of `BackupStore`, whose own `create` uses this module. */
interface Reader {
  read(path: string, part?: FilePart): Promise<Buffer | undefined>;
  list(directory: string): Promise<ReadonlyMap<string, number>>;
}

/**
 * Reads a file and returns the result of `decode`, which throws if the file is missing or damaged.
 * In that case, and after EIO, the outcome of a second read counts.
 */
export async function readAndDecode<T>(
  store: Reader,
  path: string,
  decode: (bytes: Buffer | undefined) => T,
  part?: FilePart,
): Promise<T> {
  let hasReply = false;
  try {
    const bytes = await store.read(path, part);
    hasReply = true;
    return decode(bytes);
  } catch (error) {
    // A failed request says nothing about the file, and the store has already retried it.
    if (!hasReply && !isBadSector(error)) throw error;
    return decode(await store.read(path, part));
  }
}

/** Reads a file. If the result is not the expected one, returns that of a second read. */
export async function readExpecting(
  store: Reader,
  path: string,
  isExpected: (bytes: Buffer | undefined) => boolean,
  part?: FilePart,
): Promise<Buffer | undefined> {
  const bytes = await store.read(path, part);
  return isExpected(bytes) ? bytes : store.read(path, part);
}

/** Returns true if a file has exactly these bytes, as a whole or in the given part. */
export async function hasContent(
  store: Reader,
  path: string,
  content: Uint8Array,
  part?: FilePart,
): Promise<boolean> {
  const isEqual = (bytes: Buffer | undefined): boolean => bytes?.equals(content) === true;
  return isEqual(await readExpecting(store, path, isEqual, part));
}

/**
 * Returns the union of two listings of a directory. A caller that knows which files it needs passes
 * `isComplete`, which saves the second listing if it accepts the first.
 */
export async function listConfirmed(
  store: Reader,
  directory: string,
  isComplete: (sizes: ReadonlyMap<string, number>) => boolean = () => false,
): Promise<ReadonlyMap<string, number>> {
  const first = await store.list(directory);
  return isComplete(first) ? first : new Map([...first, ...(await store.list(directory))]);
}

export function isBadSector(error: unknown): boolean {
  return (error as NodeJS.ErrnoException).code === 'EIO';
}
