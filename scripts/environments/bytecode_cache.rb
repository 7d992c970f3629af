# frozen_string_literal: true

# Copied into each environment, where Ruby loads it at the start of RubyGems. It caches the bytecode of the files in /usr, which
# never change. In an application that uses Bootsnap, that gem's cache takes over.
class << RubyVM::InstructionSequence
  # Ruby calls this hook for each file that it loads, and compiles the file itself if the result is nil.
  def load_iseq(path)
    return unless path.start_with?("/usr/")

    cached = File.join("/usr/cache/ruby", path.tr("/", ":"))
    return load_from_binary(File.binread(cached)) if File.exist?(cached)

    bytecode = compile_file(path)
    partial = "#{cached}.#{Process.pid}"
    File.binwrite(partial, bytecode.to_binary)
    File.rename(partial, cached)
    bytecode
  rescue SystemCallError
    nil # for example, another user owns the cache
  end
end
