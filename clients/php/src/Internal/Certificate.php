<?php

declare(strict_types=1);

namespace Qserver\Internal;

use UnexpectedValueException;

/**
 * The names in an X.509 certificate, as DER. openssl_x509_parse() is far slower, and lacks the issuer's hash.
 *
 * Its methods throw UnexpectedValueException for any unusual encoding.
 *
 * @internal
 */
final class Certificate
{
    private const BEGIN = '-----BEGIN CERTIFICATE-----';
    private const INTEGER = "\x02";
    private const OBJECT_ID = "\x06";
    private const UTF8_STRING = "\x0c";
    private const SEQUENCE = "\x30";
    private const SET = "\x31";
    private const VERSION = "\xa0";
    /** PrintableString, T61String and IA5String. */
    private const ASCII_STRINGS = ["\x13", "\x14", "\x16"];

    public readonly string $issuer;
    public readonly string $subject;

    public function __construct(string $der)
    {
        $certificate = self::shift($der, self::SEQUENCE);
        $fields = self::shift($certificate, self::SEQUENCE);
        if (str_starts_with($fields, self::VERSION)) {
            self::shift($fields, self::VERSION);
        }

        self::shift($fields, self::INTEGER); // the serial number
        self::shift($fields, self::SEQUENCE); // the signature's algorithm
        $this->issuer = self::shift($fields, self::SEQUENCE);
        self::shift($fields, self::SEQUENCE); // the validity
        $this->subject = self::shift($fields, self::SEQUENCE);
    }

    /**
     * Converts PEM to DER. It refuses other kinds of block, because a TRUSTED CERTIFICATE can distrust a CA.
     *
     * @return non-empty-list<string>
     */
    public static function decode(string $pem): array
    {
        $blocks = array_slice(explode("\n" . self::BEGIN, "\n$pem"), 1);
        if ($blocks === [] || count($blocks) !== substr_count($pem, '-----BEGIN')) {
            throw new UnexpectedValueException('expected only plain certificates');
        }

        $certificates = [];
        foreach ($blocks as $block) {
            $lines = (string) strstr($block, '-', before_needle: true);
            $certificates[] = base64_decode(str_replace("\n", '', $lines)); // much faster without line breaks
        }
        return $certificates;
    }

    /** Returns the issuer's file name in a directory of CAs, as "openssl x509 -issuer_hash" does. */
    public function issuerHash(): string
    {
        $canonical = '';
        for ($name = $this->issuer; $name !== '';) {
            $set = self::shift($name, self::SET);
            $attribute = self::shift($set, self::SEQUENCE);
            if ($set !== '') {
                throw new UnexpectedValueException('expected one attribute in each part of a name');
            }

            $type = self::encode(self::OBJECT_ID, self::shift($attribute, self::OBJECT_ID));
            $value = self::encode(self::UTF8_STRING, self::canonicalText($attribute));
            $canonical .= self::encode(self::SET, self::encode(self::SEQUENCE, $type . $value));
        }

        return bin2hex(strrev(substr(sha1($canonical, binary: true), 0, 4)));
    }

    /** Folds ASCII's case and spaces. Before PHP 8.2, strtolower() would depend on the locale. */
    private static function canonicalText(string $der): string
    {
        $tag = substr($der, 0, 1);
        $text = self::shift($der, $tag);
        $ascii = in_array($tag, self::ASCII_STRINGS, strict: true) && preg_match('/[\x80-\xff]/', $text) === 0;
        if (!$ascii && $tag !== self::UTF8_STRING) {
            throw new UnexpectedValueException('expected a name in ASCII or UTF-8');
        }

        $text = trim(preg_replace('/[ \t-\r]+/', ' ', $text), ' ');
        return strtr($text, 'ABCDEFGHIJKLMNOPQRSTUVWXYZ', 'abcdefghijklmnopqrstuvwxyz');
    }

    /** Removes the first value from $der, and returns its contents. */
    private static function shift(string &$der, string $tag): string
    {
        if (strlen($der) < 2 || $der[0] !== $tag) {
            throw new UnexpectedValueException('expected the tag ' . bin2hex($tag));
        }

        $length = ord($der[1]);
        $start = match (true) {
            $length < 0x80 => 2,
            $length === 0x81 => 3,
            $length === 0x82 => 4,
            default => throw new UnexpectedValueException('expected a length below 64 KiB'),
        };
        if ($start > 2) {
            $length = (int) hexdec(bin2hex(substr($der, 2, $start - 2)));
        }

        $contents = substr($der, $start, $length);
        $der = substr($der, $start + $length);
        return $contents;
    }

    private static function encode(string $tag, string $contents): string
    {
        if (strlen($contents) >= 0x80) {
            throw new UnexpectedValueException('expected an attribute below 128 bytes');
        }
        return $tag . chr(strlen($contents)) . $contents;
    }
}
