/**
 * The server's entry: options, node, signals; nothing else.
 */
import { realpathSync } from 'node:fs';
import { Command, CommanderError } from 'commander';
import {
  ConfigInvalid,
  describeOption,
  loadConfig,
  optionNames,
  findUnknownVariables,
  readVariable,
  type Config,
} from './config/config.js';
import { CertificateError } from './auth/credentials.js';
import { IdentityMismatch } from './config/identity.js';
import { KvError, messageOf } from './errors.js';
import { serveSupervisor, exitWithSupervisor, readSupervisorOptions } from './instances/channel.js';
import { planInstances, runInstances } from './instances/service.js';
import { openLog, type Log } from './observe/log.js';
import { systemClock } from './observe/clock.js';
import type { QuorateNode } from './node/node.js';
import { tuneRuntime } from './node/runtime.js';

/** Exit codes of a server: 1 for a failure while it runs, 2 for wrong options or a wrong place. */
const exitCode = { failed: 1, usage: 2 } as const;

const toKebabCase = (name: string): string =>
  name.replace(/[A-Z]/g, (letter) => `-${letter.toLowerCase()}`);

function parseArguments(args: readonly string[]): { config: Config; print: boolean } {
  const command = new Command('quorate server')
    .description(
      'Runs one node, or with --instances N (or auto: one for each core) several as one service. ' +
        'Every option can also be set in the environment or in a TOML file.',
    )
    .option(
      '--config <file>',
      'TOML file with options (QUORATE_CONFIG)',
      readVariable(process.env, 'QUORATE_CONFIG'),
    )
    .option('--print-config', 'print the options in force as JSON, and exit')
    .showHelpAfterError('(--help lists the options)')
    .exitOverride();
  for (const name of optionNames)
    command.option(`--${toKebabCase(name)} <value>`, describeOption(name));
  command.parse([...args], { from: 'user' });
  const { config: file, printConfig, ...flags } = command.opts<Record<string, unknown>>();
  const config = loadConfig({
    flags,
    environment: process.env,
    file: typeof file === 'string' ? file : undefined,
  });
  return { config, print: printConfig === true };
}

/** Runs a node until it is told to stop, or fails; then the process ends. Resolves when no node was to run. */
export async function runServer(args: readonly string[]): Promise<void> {
  let parsed, plan;
  try {
    parsed = parseArguments(args);
    plan = planInstances(parsed.config);
  } catch (error) {
    if (error instanceof ConfigInvalid) process.stderr.write(`${error.message}\n`);
    else if (!(error instanceof CommanderError)) throw error;
    // Commander has printed what is wrong already, or the help that was asked for.
    else if (error.exitCode === 0) return;
    process.exitCode = exitCode.usage;
    return;
  }
  if (parsed.print) {
    process.stdout.write(`${JSON.stringify(parsed.config, undefined, 2)}\n`);
    return;
  }
  const { config } = parsed;
  // A node's files hold all keys and values, and RocksDB creates most of them. Instances inherit the mask.
  process.umask(0o077);
  // A supervisor is no node.
  let nodeId = plan === undefined ? config.nodeId : 0;
  const log = openLog({ level: config.logLevel, node: () => nodeId });
  exitOnUncaughtErrors(log);
  const variables = findUnknownVariables(process.env);
  if (variables.length > 0)
    log(
      'warn',
      { variables },
      'these variables are no options and do nothing: check their spelling',
    );
  if (plan !== undefined) {
    const options = { ...plan, config, log, clock: systemClock, program: import.meta.filename };
    const isClean = await runInstances(options).catch((error: unknown) =>
      exitOnFatalError(log, error),
    );
    process.exit(isClean === true ? 0 : exitCode.failed);
  }
  await serve(config, log, waitForStopSignal, (id) => {
    nodeId = id;
  });
}

/** Runs a node that a supervisor has started. */
async function runInstance(config: Config): Promise<void> {
  let { nodeId } = config;
  const log = openLog({ level: config.logLevel, node: () => nodeId });
  exitOnUncaughtErrors(log);
  exitWithSupervisor(systemClock, log);
  await serve(config, log, serveSupervisor, (id) => {
    nodeId = id;
  });
}

function waitForStopSignal(): Promise<void> {
  return new Promise((resolve) => {
    process.once('SIGTERM', resolve);
    process.once('SIGINT', resolve);
  });
}

async function serve(
  config: Config,
  log: Log,
  waitForStop: (node: QuorateNode, log: Log) => Promise<void>,
  onIdentity: (nodeId: number) => void,
): Promise<void> {
  tuneRuntime();
  let node: QuorateNode;
  try {
    // Loaded only here: a supervisor needs neither RocksDB nor the services.
    const { QuorateNode } = await import('./node/node.js');
    node = await QuorateNode.open({
      config,
      log,
      clock: systemClock,
      onIdentity,
      onFatal: (error) => exitOnFatalError(log, error),
    });
  } catch (error) {
    exitOnFatalError(log, error);
    return;
  }
  await waitForStop(node, log);
  log('info', {}, 'stopping: handing leadership over');
  await node.close();
  log('info', {}, 'stopped');
  // All that was to be answered has been: what still holds the process is a call to another node, or a timer.
  process.exit();
}

/**
 * After a failed disk, a broken invariant or damage met, nothing may be acknowledged any more: the
 * process ends here and now, without any attempt to close things in order.
 */
function exitOnFatalError(log: Log, error: unknown): void {
  const cause =
    error instanceof Error && error.cause instanceof Error ? error.cause.message : undefined;
  log(
    'error',
    {
      error: error instanceof Error ? error.name : 'Error',
      cause,
      // Where in the program it was found out is nothing to an operator's mistake.
      stack: error instanceof Error && !isOperatorError(error) ? error.stack : undefined,
    },
    messageOf(error),
  );
  process.exit(exitCode.failed);
}

/** It says itself what to do about it. */
function isOperatorError(error: Error): boolean {
  return [IdentityMismatch, CertificateError, KvError].some((kind) => error instanceof kind);
}

function exitOnUncaughtErrors(log: Log): void {
  process.on('uncaughtException', (error) => exitOnFatalError(log, error));
  process.on('unhandledRejection', (error) => exitOnFatalError(log, error));
}

// Run as a program (not imported by the command line).
if (process.argv[1] !== undefined && import.meta.filename === realpathSync(process.argv[1])) {
  const given = readSupervisorOptions();
  await (given === undefined ? runServer(process.argv.slice(2)) : runInstance(given));
}
