<?php
// PHP's sessions in phpredis, with and without session locking.
ob_start();
['host' => $host, 'port' => $port, 'path' => $path] = parse_url(getenv('REDIS_URL'));
$database = (int) substr($path, 1);
ini_set('session.save_handler', 'redis');
ini_set('session.save_path', "tcp://$host:$port?database=$database");

function show(string $label, mixed ...$values): void
{
    echo "$label: ", json_encode($values), "\n";
}

$redis = new Redis();
$redis->connect($host, $port);
$redis->select($database);
foreach (['0', '1'] as $locking) {
    ini_set('redis.session.locking_enabled', $locking);
    for ($request = 0; $request < 3; $request++) {
        session_id('visitor');
        session_start();
        $_SESSION['visits'] = ($_SESSION['visits'] ?? 0) + 1;
        show('request', $_SESSION, $redis->exists('PHPREDIS_SESSION:visitor_LOCK'));
        session_write_close();
    }
}
show('stored', $redis->get('PHPREDIS_SESSION:visitor'), $redis->ttl('PHPREDIS_SESSION:visitor') > 0);
session_start();
session_regenerate_id(true);
show('new id', $_SESSION, $redis->exists('PHPREDIS_SESSION:visitor'));
session_destroy();
show('destroyed', $redis->dbSize());
echo "end\n";
