/** Implements `quorate standby reopen`. */
import assert from 'node:assert/strict';
import { withClient, type ClientFlags } from '../options.js';
import { printJson } from '../output.js';
import { withPrimary, type PrimaryFlags } from './primary-access.js';

export type ReopenFlags = ClientFlags & PrimaryFlags & { readonly force?: boolean };

export async function runReopen(flags: ReopenFlags): Promise<void> {
  const options = { force: flags.force === true, warn: console.error };
  await withClient(flags, async (standby) => {
    const wasClosed = await withPrimary(flags, (primary) => {
      assert(primary, '--primary is a required option');
      return primary.reopen(standby, options);
    });
    if (flags.output === 'json') printJson({ wasClosed });
    else console.log(wasClosed ? 'the primary serves clients again' : 'the primary is not closed');
  });
}
