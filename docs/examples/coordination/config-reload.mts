// Prints the settings under {config}/ at the start and after each change.
// Run `node config-reload.mts` (Node 22.18 or later), and then `quorate kv put '{config}/color' blue`.
import { connect } from 'quorate';

const config = connect().namespace('{config}/'); // reads QUORATE_ENDPOINTS
const settings = new Map<string, string>();

for await (const event of config.watch({ current: true })) {
  if (event.kind === 'put') settings.set(event.key, event.value);
  else if (event.kind === 'delete' || event.kind === 'expired') settings.delete(event.key);
  else if (event.kind === 'reset') settings.clear();
  // Only an event with a token completes a listing or a transaction, so no partial change is used.
  if (event.resumeToken !== undefined)
    console.log(`config: ${JSON.stringify(Object.fromEntries([...settings].sort()))}`);
}
