/** Returns the error of a promise as "Name: message", and throws if the promise resolves. */
export function rejection(promise: Promise<unknown>): Promise<string> {
  return promise.then(
    () => {
      throw new Error('expected a rejection');
    },
    (error: unknown) => String(error),
  );
}
