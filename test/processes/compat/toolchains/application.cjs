const useClient = require('./use-client.cjs');

const packages = [require('quorate'), require('quorate-client')];
Promise.all(packages.map(useClient)).then(
  (results) => console.log(results.join('\n')),
  console.log,
);
