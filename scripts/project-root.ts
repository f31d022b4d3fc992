import { dirname } from 'node:path';
import { findUp } from '../src/config/find-up.js';

/** The directory that contains package.json. */
export const projectRoot = dirname(findUp('package.json'));
