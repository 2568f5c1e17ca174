-- Properties of the Lua libraries. This chunk runs before they are installed.

-- Parses and prints JSON with serde_json. Returns nil if that refuses the text.
local normalize_json = ...

local stock = {}
for name, value in pairs(string) do stock[name] = value end

local function list(...)
  return { n = select("#", ...), ... }
end

-- Returns the results of a call as a list, or its error, which must be a string.
local function try(...)
  local outcome = list(pcall(...))
  if outcome[1] then return list(unpack(outcome, 2, outcome.n)) end
  assert(type(outcome[2]) == "string", "an error is not a string")
  return nil, outcome[2]
end

-- Deep equality. Numbers may differ by a relative tolerance, and NaN equals NaN.
local function equal(a, b, tolerance)
  if type(a) == "number" and type(b) == "number" then
    local margin = tolerance and math.max(math.abs(a), 1e-300) * tolerance or 0
    return a == b or (a ~= a and b ~= b) or math.abs(a - b) <= margin
  end
  if type(a) ~= "table" or type(b) ~= "table" then return a == b end
  for key, value in pairs(a) do
    if not equal(value, b[key], tolerance) then return false end
  end
  for key in pairs(b) do
    if a[key] == nil then return false end
  end
  return true
end

-- Whether a value nests at most this deep, and has no tables as keys.
local function is_comparable(value, depth)
  if type(value) ~= "table" then return true end
  for key, child in pairs(value) do
    if type(key) == "table" or not is_comparable(child, depth - 1) then return false end
  end
  return depth > 0
end

local function json_round_trips(text)
  cjson.encode_invalid_numbers(true)
  assert(cjson.decode(cjson.encode(text)) == text, "a string changed")
  local decoded, normalized = try(cjson.decode, text), normalize_json(text)
  assert(decoded or not normalized, "valid JSON was refused")
  if not decoded then return end
  local encoded = cjson.encode(decoded[1])
  assert(equal(decoded[1], cjson.decode(encoded), 1e-13), "a value changed")
  if normalized then
    assert(equal(decoded[1], cjson.decode(normalized), 1e-13), "serde_json reads another value")
    assert(normalize_json(encoded), "serde_json refuses the output")
  end
end

local function msgpack_round_trips(bytes)
  local values = try(cmsgpack.unpack, bytes)
  local offset = 0
  for index = 1, values and values.n or 0 do
    local value, single = values[index], nil
    offset, single = cmsgpack.unpack_one(bytes, offset)
    assert((offset == -1) == (index == values.n), "unpack_one ends elsewhere")
    -- Tables nested too deep are packed as nil, which is refused as a key.
    local copy = try(cmsgpack.unpack, cmsgpack.pack(value))
    if is_comparable(value, 16) then
      assert(equal(value, single), "unpack_one reads another value")
      assert(copy and equal(value, copy[1]), "a value changed")
    end
    -- MessagePack yields sparse arrays and keys that JSON text cannot.
    local json = try(cjson.encode, value)
    assert(not json or try(cjson.decode, json[1]), "cjson refuses its own output")
  end
end

local function struct_round_trips(bytes, format)
  local size, values = try(struct.size, format), try(struct.unpack, format, bytes)
  try(struct.pack, format, #bytes, bytes, -1, bytes)
  if not values then return end
  local length = values[values.n] - 1
  assert(length <= #bytes and (not size or size[1] == length), "the size is wrong")
  -- `c0` consumes the value before it.
  if stock.find(format, "c0") then return end
  -- The largest integers of 7 and 8 bytes round up to a value that wraps when packed, as in Redis.
  for _, value in ipairs(values) do
    if value == 2 ^ 55 or value == 2 ^ 56 or value == 2 ^ 63 or value == 2 ^ 64 then return end
  end
  local packed = struct.pack(format, unpack(values))
  assert(equal(values, list(struct.unpack(format, packed))), "a value changed")
end

local function patterns_match_like_lua(subject, pattern)
  for _, search in ipairs({
    function(library) return library.find(subject, pattern) end,
    function(library) return library.match(subject, pattern, -8) end,
    function(library) return library.gsub(subject, pattern, subject:sub(1, 4)) end,
    function(library)
      local found = {}
      for first, second in library.gmatch(subject, pattern) do
        found[#found + 1] = { first, second }
      end
      return found
    end,
  }) do
    local results, reason = try(search, string)
    -- Lua's own matcher could not be stopped.
    if reason == "script interrupted" then return end
    assert(equal({ results, reason }, { try(search, stock) }), "Lua's matcher disagrees")
  end
end

return { json_round_trips, msgpack_round_trips, struct_round_trips, patterns_match_like_lua }
