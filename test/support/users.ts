/** Lets tests of file permissions work when they are run by root, who may write to every file. */
const nobodyUid = 65_534;

/**
 * Returns true if the process is root and may become another user. A Node.js 20 that uses the system's
 * libuv, such as that of Debian 13, refuses to.
 */
export function canChangeUser(): boolean {
  if (process.geteuid?.() !== 0) return false;
  try {
    process.seteuid?.(0);
    return true;
  } catch (error) {
    if (String(error).includes('seteuid() disabled')) return false;
    throw error;
  }
}

/**
 * Runs `action` without root's privileges. Skips the test if the process cannot give them up, which CI
 * allows if the title contains "as a user who is not root".
 */
export async function runWithoutRoot<T>(test: Mocha.Context, action: () => Promise<T>): Promise<T> {
  if (process.geteuid?.() !== 0) return action();
  if (!canChangeUser()) test.skip();
  process.seteuid?.(nobodyUid);
  try {
    return await action();
  } finally {
    process.seteuid?.(0);
  }
}
