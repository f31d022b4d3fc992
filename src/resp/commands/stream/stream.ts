/** The definitions of the stream commands. */
import { noKeys, type SlotCommand } from '../../definition/command.js';
import { createCommandBuilder } from '../support/command-builder.js';
import { createRangeHandler, xadd, xdel, xlen, xsetid, xtrim } from './entries.js';
import { xgroup } from './groups.js';
import { xack, xautoclaim, xclaim, xpending } from './pending.js';
import { findStreamKeys, xread, xreadBlocking, xreadgroup, xreadgroupBlocking } from './read.js';
import { xackdel, xdelex } from './references.js';
import { xinfo } from './xinfo.js';
import { xrestore } from './xrestore.js';

const define = createCommandBuilder('stream');

const removal = { permission: 'write', needsDiskSpace: false } as const;
const keysAfterStreams = { keys: noKeys, findKeys: findStreamKeys };
const keyAfterSubcommand = { keys: [2, 2, 1] } as const;
/** Consumers keep working while a disk is nearly full, because they are how a queue shrinks. */
const consumption = { needsDiskSpace: false };

export const streamCommands: readonly SlotCommand[] = [
  define.write('xadd', -5, xadd, { permission: 'write' }),
  define.write('xtrim', -4, xtrim, removal),
  define.write('xdel', -3, xdel, { ...removal, isBulk: true }),
  define.write('xdelex', -5, xdelex, { ...removal, isBulk: true }),
  define.write('xackdel', -6, xackdel, { ...removal, isBulk: true }),
  define.write('xsetid', -3, xsetid, { permission: 'write' }),
  define.write('xrestore', -4, xrestore, { permission: 'write' }),
  define.read('xlen', 2, xlen),
  define.read('xrange', -4, createRangeHandler(false)),
  define.read('xrevrange', -4, createRangeHandler(true)),
  define.read('xread', -4, xread, { ...keysAfterStreams, blocking: xreadBlocking }),
  define.write('xreadgroup', -7, xreadgroup, {
    ...keysAfterStreams,
    blocking: xreadgroupBlocking,
    ...consumption,
  }),
  define.write('xgroup', -2, xgroup.execute, {
    subcommands: xgroup.subcommands,
    ...keyAfterSubcommand,
    ...consumption,
    permission: 'write',
  }),
  define.write('xack', -4, xack, { ...removal, isBulk: true }),
  define.read('xpending', -3, xpending),
  define.write('xclaim', -6, xclaim, { ...consumption, isBulk: true }),
  define.write('xautoclaim', -6, xautoclaim, consumption),
  define.read('xinfo', -2, xinfo.execute, {
    ...keyAfterSubcommand,
    subcommands: xinfo.subcommands,
  }),
];
