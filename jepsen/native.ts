/** Compiles the small C helpers in native/ into the run's working directory. */
import { basename, dirname, join } from 'node:path';
import { findUp } from '../src/config/find-up.js';
import { describeMissingPrograms, runCommand } from './shell.js';

type NativeHelper = 'power-cut' | 'bad-disk' | 'bad-sector' | 'slow-disk' | 'suspend';

/** Returns the path of the compiled program or shared library. */
export function resolveNativePath(folder: string, source: NativeHelper): string {
  return join(folder, isPreloaded(source) ? `${source}.so` : source);
}

/**
 * Returns the environment variables that preload a compiled helper library into a process. The
 * directory goes into LD_LIBRARY_PATH, because LD_PRELOAD cannot hold a path with a space.
 */
export function buildPreloadEnvironment(
  folder: string,
  source: NativeHelper,
): Readonly<Record<string, string>> {
  return { LD_PRELOAD: basename(resolveNativePath(folder, source)), LD_LIBRARY_PATH: folder };
}

function isPreloaded(source: NativeHelper): boolean {
  return source !== 'power-cut';
}

/** Compiles a helper. Returns the reason if that fails, and undefined on success. */
export async function compileNativeHelper(
  folder: string,
  source: NativeHelper,
): Promise<string | undefined> {
  const absent = describeMissingPrograms(['cc', 'gcc and libc6-dev']);
  if (process.platform !== 'linux') return 'it needs Linux';
  if (absent !== undefined) return absent;
  const shared = isPreloaded(source) ? ['-shared', '-fPIC'] : [];
  const input = join(findSourceDirectory(), `${source}.c`);
  const libraries = isPreloaded(source) ? ['-ldl'] : [];
  try {
    await runCommand('cc', [
      '-O1',
      '-Wall',
      ...shared,
      '-o',
      resolveNativePath(folder, source),
      input,
      ...libraries,
    ]);
    return undefined;
  } catch (error) {
    return `cc: ${String(error).split('\n')[0] ?? ''} (Debian packages gcc and libc6-dev)`;
  }
}

/** The build does not copy C files to dist/, so this searches upwards for the source directory. */
const findSourceDirectory = (): string => dirname(findUp('jepsen/native/power-cut.c'));
