# frozen_string_literal: true

# Every Ruby process of an environment loads this file first. It caches the bytecode of Debian's libraries, which never change
# in an environment. The code under test is outside /usr, and is always compiled from its source.
module BytecodeCache
  DIRECTORY = "/usr/cache/ruby"

  # Ruby calls this for each file that it loads, and compiles the file itself if the result is nil.
  def load_iseq(path)
    return unless path.start_with?("/usr/")

    cached = File.join(DIRECTORY, path.tr("/", "%"))
    return load_from_binary(File.binread(cached)) if File.exist?(cached)

    compiled = compile_file(path)
    partial = "#{cached}.#{Process.pid}" # another process must never read half a file
    File.binwrite(partial, compiled.to_binary)
    File.rename(partial, cached)
    compiled
  end
end

RubyVM::InstructionSequence.extend(BytecodeCache)
