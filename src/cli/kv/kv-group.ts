/** Defines `quorate kv`, which has one subcommand for each operation of the KV service. */
import { Command } from 'commander';
import {
  casCommand,
  countCommand,
  deleteCommand,
  getCommand,
  incrementCommand,
  putCommand,
  scanCommand,
} from './kv-commands.js';
import { bigCommand, hotCommand } from './key-statistics.js';
import { addLoadAndDumpCommands } from './load-dump.js';
import { withClientFlags, type ClientFlags } from '../options.js';
import { runShell } from './shell.js';
import { addTxnCommand } from './txn-command.js';
import { watchCommand } from './watch-command.js';

export function kvCommand(): Command {
  const kv = new Command('kv')
    .description('read and write keys')
    .addCommand(getCommand())
    .addCommand(putCommand())
    .addCommand(deleteCommand())
    .addCommand(incrementCommand())
    .addCommand(casCommand());
  addTxnCommand(kv);
  kv.addCommand(scanCommand());
  kv.addCommand(countCommand());
  kv.addCommand(watchCommand());
  kv.addCommand(hotCommand());
  kv.addCommand(bigCommand());
  addLoadAndDumpCommands(kv);
  withClientFlags(
    kv.command('shell').description('open an interactive prompt for these commands'),
  ).action((flags: ClientFlags) => runShell(flags, kvCommand));
  return kv;
}
