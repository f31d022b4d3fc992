#!/usr/bin/env node
/** The entry point of the `quorate` binary, which runs servers, administers clusters, and reads and writes keys. */
import { installSignalDefaults } from '../runtime/signals.js';
import { chooseBundle, loadBundle } from './load-bundle.js';

installSignalDefaults();
const bundle = chooseBundle(process.argv.slice(2));
const { runProcess } =
  bundle === undefined ? await import('./run-process.js') : loadBundle(bundle).exports;
await runProcess();
