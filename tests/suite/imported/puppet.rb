# Asks Puppet for every key of some Hiera trees, through the calls that `puppet lookup` makes.
# That command takes a second for each key.
#
# Input: a list of {hierarchy, data, nodes: [{name, facts}]}.
# Output: for each tree and node, {values, refused}. `refused` has Puppet's message for each key that it fails on.
require 'json'
require 'puppet'
require 'yaml'

Puppet.initialize_settings
Puppet[:strict] = :off
environment = Puppet::Node::Environment.create(:production, [])
Puppet.push_context(Puppet.base_context(Puppet.settings))
Puppet.push_context(current_environment: environment, environments: Puppet::Environments::Static.new(environment))

# A bare knockout empties a text within Puppet's cache of files. Later lookups of this process must not see that.
def DeepMerge.clear_or_nil(value)
  value.respond_to?(:clear) ? (value.is_a?(String) ? '' : value.clear) : nil
end

def keys_of(directory)
  files = Dir.glob("#{directory}/**/*.{yaml,json}").map { |file| YAML.unsafe_load_file(file) }
  files.grep(Hash).flat_map(&:keys).uniq - ['lookup_options']
end

def look_up(node, keys)
  answer = { values: {}, refused: {} }
  compiler = Puppet::Parser::Compiler.new(node)
  compiler.compile do |catalog|
    keys.each do |key|
      invocation = Puppet::Pops::Lookup::Invocation.new(compiler.topscope, {}, {}, false)
      value = Puppet::Pops::Lookup.lookup("\"#{key}\"", nil, :absent, true, nil, invocation)
      answer[:values][key] = value unless value == :absent
    rescue StandardError => e
      answer[:refused][key] = e.message
    end
    catalog
  end
  answer
end

answers = JSON.parse($stdin.read).map do |tree|
  Puppet[:hiera_config] = tree['hierarchy']
  keys = keys_of(tree['data'])
  tree['nodes'].map do |given|
    node = Puppet::Node.new(given['name'], environment: environment)
    node.fact_merge(Puppet::Node::Facts.new(given['name'], given['facts']))
    node.trusted_data = { 'certname' => given['name'] }
    look_up(node, keys)
  end
end
puts JSON.generate(answers)
