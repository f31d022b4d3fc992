/** Runs the tests with the V8 flags of a node, which spend less time on garbage collection. */
import { tuneRuntime } from '../../src/config/runtime.js';

tuneRuntime();
