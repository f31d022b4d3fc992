/** Compiles the small C helpers in native/ into the run's working directory. */
import { basename, dirname, join } from 'node:path';
import { findUp } from '../src/config/find-up.js';
import { missing, run } from './shell.js';

type Source = 'power-cut' | 'bad-disk' | 'suspend';

/** Returns the path of the compiled program or shared library. */
export function nativePath(folder: string, source: Source): string {
  return join(folder, isPreloaded(source) ? `${source}.so` : source);
}

/** The variables that load a compiled shim into a process. LD_PRELOAD cannot hold a path with a space. */
export function preloading(folder: string, source: Source): Readonly<Record<string, string>> {
  return { LD_PRELOAD: basename(nativePath(folder, source)), LD_LIBRARY_PATH: folder };
}

function isPreloaded(source: Source): boolean {
  return source !== 'power-cut';
}

/** Compiles a helper. Returns the reason if that fails, and undefined on success. */
export async function compile(folder: string, source: Source): Promise<string | undefined> {
  const absent = missing(['cc', 'gcc and libc6-dev']);
  if (process.platform !== 'linux') return 'it needs Linux';
  if (absent !== undefined) return absent;
  const shared = isPreloaded(source) ? ['-shared', '-fPIC'] : [];
  const input = join(sourceFolder(), `${source}.c`);
  const libraries = isPreloaded(source) ? ['-ldl'] : [];
  try {
    await run('cc', [
      '-O1',
      '-Wall',
      ...shared,
      '-o',
      nativePath(folder, source),
      input,
      ...libraries,
    ]);
    return undefined;
  } catch (error) {
    return `cc: ${String(error).split('\n')[0] ?? ''} (Debian packages gcc and libc6-dev)`;
  }
}

/** The build does not copy C files to dist/, so this searches upwards for the source directory. */
const sourceFolder = (): string => dirname(findUp('jepsen/native/power-cut.c'));
