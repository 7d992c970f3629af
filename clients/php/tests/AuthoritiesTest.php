<?php

declare(strict_types=1);

namespace Qserver\Tests;

/** Without ca=, the package trusts what PHP trusts. */
final class AuthoritiesTest extends TestCase
{
    /** In DER, OpenSSL's addition to a certificate that rejects it for servers. */
    private const REJECTED = "\x30\x0c\xa0\x0a\x06\x08\x2b\x06\x01\x05\x05\x07\x03\x01";

    private const CONFIG = '
        [req]
        default_bits = 2048 # PHP demands it even for an EC key
        distinguished_name = name
        x509_extensions = extensions
        [name]
        [extensions]
        subjectKeyIdentifier = hash
        authorityKeyIdentifier = keyid:always
        basicConstraints = CA:true';

    private const SERVER = '
        $context = stream_context_create(["ssl" => ["local_cert" => "sent", "local_pk" => "ours.key"]]);
        $server = stream_socket_server("tls://127.0.0.1:0", context: $context);
        echo stream_socket_get_name($server, false), "\n";
        for ($clients = [];;) {
            $clients[] = @stream_socket_accept($server, 600);
        }';

    private const CLIENT = '
        namespace Qserver\Internal;
        [, $autoload, $host] = $argv;
        require $autoload;
        echo @stream_socket_client("tls://$host") ? "trusted, " : "refused, ";
        $tls = ["cafile" => getenv("TEST_CA") ?: null, "local_cert" => getenv("TEST_CERT") ?: null];
        $tls["local_pk"] = "other.key";
        foreach ([null, PersistentSlot::claim(\Qserver\Url::parse("qservers://$host"))] as $slot) {
            try {
                Socket::open(new Address(0, $host, $host), $tls, 60, $slot);
                $results[] = "trusted";
            } catch (\Qserver\Exception\ConnectionException $error) {
                $results[] = $error->getCode() === Socket::BAD_CERTIFICATE ? "refused" : "$error";
            }
        }
        echo implode(", but if persistent: ", array_unique($results));';

    private string $previousDir;
    private string $dir;

    protected function setUp(): void
    {
        $this->previousDir = getcwd();
        $this->dir = sys_get_temp_dir() . '/qserver-' . bin2hex(random_bytes(8));
        mkdir("$this->dir/certs", 0700, recursive: true);
        chdir($this->dir);
    }

    protected function tearDown(): void
    {
        chdir($this->previousDir);
        exec('rm -r ' . escapeshellarg($this->dir));
    }

    /** @return array<string, list<mixed>> the arguments of testTrust() */
    public static function systems(): array
    {
        return [
            'in both' => [['other', 'ours', 'other'], ['other', 'ours'], 'trusted, trusted'],
            'in neither' => [['other'], ['other'], 'refused, refused'],
            'only in the directory' => [['other'], ['other', 'ours'], 'trusted, trusted'],
            'replaced in the bundle' => [['namesake'], ['ours'], 'refused, refused'],
            'left beside its replacement' => [['namesake'], ['namesake', 'ours'], 'refused, refused'],
            'under a wrong hash' => [['ours'], ['0000000a' => 'ours'], 'trusted, trusted'],
            'only in the bundle' => [['ours'], ['other'], 'trusted, trusted'],
            'incomplete directory' => [['other', 'ours'], ['ours'], 'trusted, trusted'],
            'no hashed names' => [['ours'], [], 'trusted, trusted'],
            'distrusted in the bundle' => [['rejected'], ['ours'], 'refused, refused'],
            'SSL_CERT_DIR' => [['other'], ['other', 'ours'], 'refused, refused', ['SSL_CERT_DIR=.']],
            'empty SSL_CERT_DIR' => [['other'], ['other', 'ours'], 'refused, refused', ['SSL_CERT_DIR=']],
            'SSL_CERT_FILE' => [['ours'], ['ours'], 'refused, refused', ['SSL_CERT_FILE=rejected.pem']],
            'openssl.cafile' => [['ours'], ['ours'], 'refused, refused', [], ['-dopenssl.cafile=other.pem']],
            'openssl.capath' => [['ours'], ['ours'], 'refused, refused', [], ['-dopenssl.capath=.']],
            'open_basedir' => [['ours'], ['ours'], 'trusted, trusted', [], ['-dopen_basedir=' . dirname(__DIR__)]],
            'ca=' => [['ours'], ['ours'], 'trusted, refused', ['TEST_CA=other.pem']],
            'ca= beside openssl.capath' =>
                [['ours'], ['ours'], 'trusted, refused', ['TEST_CA=other.pem'], ['-dopenssl.capath=certs']],
            'cert=' => [['ours'], ['ours'], 'trusted, trusted', ['TEST_CERT=other.pem']],
        ];
    }

    /**
     * @dataProvider systems
     * @param list<string> $bundle
     * @param array<string> $directory a string key replaces the certificate's hash
     * @param string $want the result of plain PHP, and that of the package, also if persistent and for a probe
     * @param list<string> $env
     * @param list<string> $flags
     */
    public function testTrust(array $bundle, array $directory, string $want, array $env = [], array $flags = []): void
    {
        self::writeCertificate('ours', '127.0.0.1');
        self::writeCertificate('namesake', '127.0.0.1');
        self::writeCertificate('other', 'other');
        self::writeRejection();
        self::install($bundle, $directory);

        self::assertSame($want, self::connect(['ours'], $env, $flags));
    }

    /** @return array<string, list<mixed>> the arguments of testChain() */
    public static function chains(): array
    {
        return [
            'intermediate sent' => [['middle'], ['root'], ['root'], 'trusted, trusted'],
            'intermediate installed' => [[], ['middle', 'root'], ['middle', 'root'], 'trusted, trusted'],
            'cross-signed by an unknown CA' => [['middle', 'crossed'], ['root'], ['root'], 'trusted, trusted'],
            'root replaced' => [['middle'], ['namesake'], ['root'], 'refused, refused'],
            'root replaced in another spelling' => [['middle'], ['capitals'], ['root'], 'refused, refused'],
            'root replaced, intermediate installed' =>
                [[], ['middle', 'namesake'], ['middle', 'root'], 'refused, refused'],
            'root replaced, a trusted one sent' =>
                [['middle', 'other'], ['namesake', 'other'], ['root', 'other'], 'refused, refused'],
            'the bundle leads to an unknown CA' =>
                [['middle'], ['detour', 'root'], ['root', 'ours'], 'refused, refused'],
            'a gap in the suffixes hides that CA' =>
                [['middle'], ['detour', 'root'], ['middle', 'detour', 'root'], 'refused, refused', 'middle'],
            'namesakes, whose order can matter' =>
                [['middle'], ['namesake', 'root'], ['root', 'namesake'], 'trusted, trusted'],
        ];
    }

    /**
     * @dataProvider chains
     * @param list<string> $sent what follows the server's own certificate
     * @param list<string> $bundle
     * @param list<string> $directory
     * @param string $removed a CA that is deleted from the directory without a rehash
     */
    public function testChain(array $sent, array $bundle, array $directory, string $want, string $removed = ''): void
    {
        self::writeCertificate('root', 'root');
        self::writeCertificate('middle', 'middle', issuer: 'root');
        self::writeCertificate('ours', '127.0.0.1', issuer: 'middle');
        self::writeCertificate('namesake', 'root');
        self::writeCertificate('capitals', 'ROOT');
        self::writeCertificate('other', 'other');
        self::writeCertificate('crossed', 'root', issuer: 'other', keyOf: 'root');
        self::writeCertificate('detour', 'middle', issuer: 'other', keyOf: 'middle');
        self::install($bundle, $directory);
        if ($removed !== '') {
            unlink('certs/' . openssl_x509_parse("file://$removed.pem")['hash'] . '.0');
        }

        self::assertSame($want, self::connect(['ours', ...$sent]));
    }

    /**
     * @param list<string> $bundle
     * @param array<string> $directory
     */
    private static function install(array $bundle, array $directory): void
    {
        foreach ($bundle as $name) {
            file_put_contents('bundle', file_get_contents("$name.pem"), FILE_APPEND);
        }
        foreach ($directory as $key => $name) {
            $hash = is_string($key) ? $key : openssl_x509_parse(file_get_contents("$name.pem"))['hash'];
            copy("$name.pem", "certs/$hash." . count(glob("certs/$hash.*")));
        }
    }

    /**
     * @param list<string> $chain
     * @param list<string> $env
     * @param list<string> $flags
     */
    private static function connect(array $chain, array $env = [], array $flags = []): string
    {
        foreach ($chain as $name) {
            file_put_contents('sent', file_get_contents("$name.pem"), FILE_APPEND);
        }

        $server = new Program(PHP_BINARY, '-r', self::SERVER);
        $host = trim($server->expect("\n"));
        $php = [PHP_BINARY, '-dopenssl.cafile=', '-dopenssl.capath=', ...$flags];
        $script = ['-r', self::CLIENT, __DIR__ . '/../autoload.php', $host];
        $client = new Program('env', 'SSL_CERT_FILE=bundle', 'SSL_CERT_DIR=certs', ...$env, ...$php, ...$script);
        return $client->finish();
    }

    private static function writeCertificate(string $file, string $name, string $issuer = '', string $keyOf = ''): void
    {
        file_put_contents('config', self::CONFIG);
        $options = ['digest_alg' => 'sha256', 'config' => 'config'];

        $key = $keyOf === ''
            ? openssl_pkey_new(['private_key_type' => OPENSSL_KEYTYPE_EC, 'curve_name' => 'prime256v1', ...$options])
            : openssl_pkey_get_private("file://$keyOf.key");
        openssl_pkey_export_to_file($key, "$file.key", options: $options);

        $request = openssl_csr_new(['commonName' => $name], $key, $options);
        [$parent, $signer] = $issuer === '' ? [null, $key] : ["file://$issuer.pem", "file://$issuer.key"];
        openssl_x509_export_to_file(openssl_csr_sign($request, $parent, $signer, 1, $options), "$file.pem");
    }

    private static function writeRejection(): void
    {
        $der = base64_decode(preg_replace('/^-.*/m', '', file_get_contents('ours.pem')));
        $body = chunk_split(base64_encode($der . self::REJECTED), 64, "\n");
        $label = 'TRUSTED CERTIFICATE';
        file_put_contents('rejected.pem', "-----BEGIN $label-----\n$body-----END $label-----\n");
    }
}
