#!/usr/bin/env node
/** The entry point of the `quorate` binary, which runs servers, administers clusters, and reads and writes keys. */
import { installSignalDefaults } from '../runtime/signals.js';
import { loadBundle, shouldUseBundle } from './load-bundle.js';

installSignalDefaults();
const { runProcess } = shouldUseBundle(process.argv.slice(2))
  ? loadBundle().exports
  : await import('./run-process.js');
await runProcess();
