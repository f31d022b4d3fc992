/** Prints the settings under {config}/ at the start and after each change. */
public class ConfigReload {
  public static void main(String[] args) throws Exception {
    Watches.follow(Cluster.connect(), "{config}/", settings -> {
      var pairs = settings.keySet().stream().map(name -> name + "=" + settings.get(name)).toList();
      System.out.println("config: " + String.join(" ", pairs));
    });
  }
}
