using System.Collections;
using System.Globalization;

namespace Galoo;

/// <summary>Converts objects whose types are known only at run time.</summary>
internal static class Boxed
{
    /// <summary><paramref name="parents"/> has the collections that contain the object, which ends a cycle.</summary>
    public static Value ToValue(object? boxed, List<object> parents) => boxed switch
    {
        null => Value.Null,
        Value value => value,
        bool flag => flag,
        string text => text,
        Enum member => member,
        sbyte or byte or short or ushort or int or uint or long => Convert.ToInt64(boxed, CultureInfo.InvariantCulture),
        ulong number => number,
        float number => number,
        double number => number,
        decimal number => number,
        DateTime time => time,
        DateTimeOffset time => time,
        byte[] bytes => bytes,
        IEnumerable collection => ToCollection(collection, parents),
        _ => Convert.ToString(boxed, CultureInfo.InvariantCulture),
    };

    private static Value ToCollection(IEnumerable collection, List<object> parents)
    {
        if (parents.Count > JsonParser.DepthMax || parents.Exists(parent => ReferenceEquals(parent, collection)))
        {
            return Value.Null;
        }
        parents.Add(collection);
        var value = collection is IDictionary dictionary
            ? ToObject(dictionary, parents)
            : Value.Array(collection.Cast<object?>().Select(element => ToValue(element, parents)));
        parents.RemoveAt(parents.Count - 1);
        return value;
    }

    private static Value ToObject(IDictionary dictionary, List<object> parents)
    {
        var members = new Dictionary<string, Value>();
        foreach (DictionaryEntry entry in dictionary)
        {
            members[Convert.ToString(entry.Key, CultureInfo.InvariantCulture) ?? ""] = ToValue(entry.Value, parents);
        }
        return Value.WrapObject(members);
    }
}
