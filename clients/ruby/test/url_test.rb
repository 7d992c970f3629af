# The URL parser against the vectors that all client packages share.
require_relative "test_helper"
require "qserver"

class URLTest < Minitest::Test
  VECTORS = JSON.parse(File.read("#{__dir__}/../../testdata/urls.json"), symbolize_names: true)

  VECTORS.fetch(:valid).each do |vector|
    define_method("test_valid #{vector[:url]}") do
      url = Qserver::URL.new(vector[:url])
      hosts = url.hosts.map { |host, port| port ? { host: host, port: port } : { path: host } }
      options = %i[user password ca cert key timeout retry].to_h { |name| [name, url[name]] }
      assert_equal vector.except(:url), { hosts: hosts, tls: url.tls?, prefix: url.prefix, **options }
      refute_includes url.inspect, "s3cret"
    end
  end

  def test_unprefixed
    url = Qserver::URL.new("a?prefix=shop.").with(retry: 0)
    assert_equal ["mail", "shop.mail", nil, nil], %w[shop.mail shop.shop.mail blog.mail shop.].map(&url.method(:unprefixed))
    assert_raises(ArgumentError) { url.with(prefix: "a/b") }
  end

  VECTORS.fetch(:invalid).each do |vector|
    define_method("test_invalid #{vector[:url]}") do
      message = assert_raises(ArgumentError) { Qserver::URL.new(vector.fetch(:url)) }.message
      refute_includes message, "s3cret"
      assert_includes message, vector.fetch(:says, "")
    end
  end
end
