# frozen_string_literal: true

# ruby signatures.rb GEM_DIRECTORY checks that the gem's methods and RBS signatures agree in name, visibility and parameters.
require "rails"
require "rbs"

GEM = File.expand_path(ARGV.fetch(0))
Dir["#{GEM}/lib/**/*.rb"].each { |file| require file }

def shape(required, optional, rest, required_keywords, optional_keywords, keyword_rest)
  { required: required, optional: optional, rest: rest, required_keywords: required_keywords.sort,
    optional_keywords: optional_keywords.sort, keyword_rest: keyword_rest }
end

def method_shape(method)
  names = Hash.new([]).merge(method.parameters.group_by(&:first).transform_values { |pairs| pairs.map(&:last) })
  shape(names[:req].size, names[:opt].size, !names[:rest].empty?, names[:keyreq], names[:key], !names[:keyrest].empty?)
end

def signature_shape(type)
  shape(type.required_positionals.size + type.trailing_positionals.size, type.optional_positionals.size, !type.rest_positionals.nil?,
        type.required_keywords.keys, type.optional_keywords.keys, !type.rest_keywords.nil?)
end

# A signature may spell out the keywords that a method passes on with **.
def agree?(actual, declared)
  return actual == declared unless actual[:keyword_rest]

  loose = %i[optional_keywords keyword_rest]
  actual.except(*loose) == declared.except(*loose) && (actual[:optional_keywords] - declared[:optional_keywords]).empty?
end

def compare(owner, definition, label)
  declared = definition.methods.select { |_, method| method.defs.any? { |part| part.implemented_in == definition.type_name } }
  declared.delete(:new)
  own = (owner.instance_methods(false) + owner.private_instance_methods(false)).select { |name| ours?(owner.instance_method(name)) }
  (own | declared.keys).filter_map do |name|
    next "#{label}#{name} has no signature" unless declared.key?(name)
    next "#{label}#{name} does not exist" unless owner.method_defined?(name) || owner.private_method_defined?(name)
    next "#{label}#{name} has another visibility" if owner.private_method_defined?(name) != declared[name].private?
    next unless own.include?(name)

    actual = method_shape(owner.instance_method(name))
    "#{label}#{name} has the parameters #{actual}" unless declared[name].method_types.all? { |m| agree?(actual, signature_shape(m.type)) }
  end
end

def ours?(method) = method.source_location&.first&.start_with?(GEM)

# The module and the public ones inside it, by name.
def modules(root)
  inner = root.constants(false).map { |name| root.const_get(name) }.grep(Module).select { |mod| mod.name.start_with?("#{root}::") }
  inner.map { |mod| modules(mod) }.reduce({ root.name => root }, :merge)
end

loader = RBS::EnvironmentLoader.new
%w[openssl optparse].each { |name| loader.add(library: name) }
loader.add(path: Pathname("#{GEM}/sig"))
builder = RBS::DefinitionBuilder.new(env: RBS::Environment.from_loader(loader).resolve_type_names)
declared = builder.env.class_decls.keys.to_h { |name| [name.to_s.delete_prefix("::"), name] }.select { |name, _| name.include?("Qserver") }
actual = modules(Qserver).merge(modules(ActiveJob::QueueAdapters::QserverAdapter))

problems = (actual.keys | declared.keys).flat_map do |name|
  next "#{name} has no signature" unless (type = declared[name])
  next "#{name} does not exist" unless (mod = actual[name])

  compare(mod, builder.build_instance(type), "#{name}#") + compare(mod.singleton_class, builder.build_singleton(type), "#{name}.")
end
abort problems.join("\n") unless problems.empty?
